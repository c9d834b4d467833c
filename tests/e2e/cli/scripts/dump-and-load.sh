write_shop v1; add_database; zlayer deploy shop.yaml
sql 'create table orders (n serial primary key); insert into orders select from generate_series(1, 100)'
sql 'alter table orders enable row level security; create policy own on orders using (n < 5)'
zlayer db dump shop/db >shop.sql
sql 'drop table orders'
zlayer db load shop/db shop.sql --yes
see sql 'insert into orders default values returning n'
