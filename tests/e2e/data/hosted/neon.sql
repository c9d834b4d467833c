-- Like Neon: the owner is in neon_superuser, which gets default privileges from the administrator.
\set admin cloud_admin
\set owner neondb_owner
\set tenant app_user
create role cloud_admin superuser;
create role neon_superuser createdb createrole bypassrls in role pg_read_all_data, pg_write_all_data;
create role neondb_owner login bypassrls in role neon_superuser;
create role app_user login;
create database neon owner neondb_owner;
\connect neon
grant all on database neon to neon_superuser;
alter default privileges for role cloud_admin in schema public grant all on tables to neon_superuser with grant option;
alter default privileges for role cloud_admin in schema public grant all on sequences to neon_superuser with grant option;
