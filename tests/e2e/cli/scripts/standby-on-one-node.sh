write_shop v1; add_database
printf '    endpoints: [{name: sql, protocol: tcp, port: 5432}]\n    standby: {}\n' >>shop.yaml
see exit_code zlayer deploy shop.yaml
sql 'create table orders (n int primary key); insert into orders values (1)'; see sql 'show synchronous_standby_names'
sed -i '/standby/d' shop.yaml; see exit_code zlayer deploy shop.yaml; see sql 'select count(*) from orders'
