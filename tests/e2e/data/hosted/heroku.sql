-- Like Heroku: one login owns the tables, and event triggers of an administrator grant it rights on new extensions.
\set admin heroku_admin
\set owner u7k2
\set tenant u7k2
create role heroku_admin superuser;
create role u7k2 login;
create database heroku owner u7k2;
\connect heroku
set role heroku_admin;
create schema _heroku;
create function _heroku.create_ext() returns event_trigger language plpgsql security definer as $$
begin
    if to_regproc('public.pg_stat_statements_reset') is not null then
        execute format('grant execute on function public.pg_stat_statements_reset to %s',
            (select datdba::regrole from pg_database where datname = current_database()));
    end if;
end $$;
create event trigger log_create_ext on ddl_command_end when tag in ('CREATE EXTENSION')
    execute function _heroku.create_ext();
create extension pg_stat_statements;
