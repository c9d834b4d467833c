#!/bin/bash
set -e
if [[ $1 == apache2* && ! -e index.php ]]; then
  echo "WordPress not found in $PWD: copying it" >&2
  tar -C /usr/src/wordpress --owner www-data --group www-data -c . | tar -x
  for name in {AUTH,SECURE_AUTH,LOGGED_IN,NONCE}_{KEY,SALT}; do
    sed -i "0,/^\/\/ salts/s//&\ndefine('$name', '$(head -c 32 /dev/urandom | sha1sum | cut -c-40)');/" wp-config.php
  done
fi
exec "$@"
