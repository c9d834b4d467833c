-- The application, after a provider's file, which sets admin, owner and tenant.
reset role;
create extension postgis;
create extension vector;
select set_config('role', (parse_ident(:'owner'))[1], false);
alter default privileges in schema public grant select, insert on tables to :tenant;
alter default privileges in schema public grant usage on sequences to :tenant;
create table orders (id serial primary key, name text unique, place geometry(point, 4326), taste vector(2), scan oid);
create index on orders using gist (place);
create index on orders using hnsw (taste vector_l2_ops);
insert into orders (name, place, taste, scan)
    select 'é' || n, st_point(n, 1, 4326), array[n, 1], lo_from_bytea(0, ('scan' || n)::bytea) from generate_series(1, 50) n;
create table audit (id int generated always as identity, order_id int references orders) partition by range (order_id);
create table audit_old partition of audit for values from (0) to (52);
create table audit_new partition of audit default;
create table notes (tenant text, body text);
insert into notes values ('a', 'of a'), ('b', 'of b');
create view note_bodies as select body from notes;
alter table notes enable row level security;
create policy own on notes to :tenant using (tenant = current_setting('app.tenant'));
select 'alter table notes force row level security' where :'owner' = :'tenant' \gexec
set role :admin;
create view totals as select count(*) from orders;
create materialized view newest as select max(id) from orders;
create function note() returns trigger language plpgsql security definer
    as 'begin insert into audit (order_id) values (new.id); return new; end';
create trigger note after insert on orders for each row execute function note();
grant select on totals, newest to :owner, :tenant;
