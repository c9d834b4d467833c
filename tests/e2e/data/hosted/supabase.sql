-- Like Supabase: `postgres` is no superuser, other roles own the provider's schemas, and the API's roles get all rights.
\set admin supabase_admin
\set owner postgres
\set tenant authenticated
create role supabase_admin superuser;
create role supabase_auth_admin;
create role postgres login bypassrls;
create role anon;
create role authenticated login;
create role service_role bypassrls;
create database supabase owner postgres;
\connect supabase
alter default privileges for role postgres, supabase_admin in schema public
    grant all on tables to postgres, anon, authenticated, service_role;
set role supabase_admin;
create schema extensions authorization postgres;
create extension pgcrypto schema extensions;
create schema vault;
create extension supabase_vault schema vault;
grant select on vault.secrets to postgres with grant option;
create publication supabase_realtime;
create function extensions.pgrst_ddl_watch() returns event_trigger language plpgsql as 'begin notify pgrst; end';
create event trigger pgrst_ddl_watch on ddl_command_end execute function extensions.pgrst_ddl_watch();
create schema auth;
create table auth.users as select 1 as id;
alter table auth.users add primary key (id), enable row level security, owner to supabase_auth_admin;
grant usage on schema auth to postgres, supabase_auth_admin;
grant all on auth.users to postgres with grant option;
set role postgres;
grant select on auth.users to service_role;
create table profiles (id int references auth.users);
