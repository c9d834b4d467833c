#!/bin/sh
# MariaDB's check with the options --connect and --innodb_initialized: logs in by TCP, as the user healthcheck.
query="select 1 from information_schema.engines where engine = 'innodb' and support in ('YES', 'DEFAULT')"
[ "$(mariadb --defaults-extra-file=/var/lib/mysql/.my-healthcheck.cnf --protocol tcp -h localhost -NBe "$query")" = 1 ]
