write_shop v1; add_database
zlayer backup target add disk ~/backups; zlayer deploy shop.yaml
sql 'create table orders (n int primary key); insert into orders select generate_series(1, 100)'
zlayer backup create shop/db; zlayer backup verify shop/db
sql 'delete from orders'
zlayer restore shop/db --yes; see sql 'select count(*) from orders'
