-- Like RDS: the master user gets its rights by membership, and may own event triggers. The app has separate logins.
\set admin master
\set owner '"Shop Owner"'
\set tenant web
create role rdsadmin superuser;
create role rds_superuser in role pg_monitor;
create role "Shop Owner" login;
create role master login superuser createdb createrole in role rds_superuser, "Shop Owner";
create role web login;
create database rds owner "Shop Owner";
\connect rds
alter schema public owner to rdsadmin;
grant all on schema public to master, "Shop Owner";
set role master;
create function note_ddl() returns event_trigger language plpgsql as 'begin end';
create event trigger note_ddl on ddl_command_end execute function note_ddl();
create publication everything for all tables;
reset role;
alter role master nosuperuser;
