write_shop v1; zlayer deploy shop.yaml
write_shop v2 'command: {entrypoint: [/bin/false]}'
see exit_code zlayer deploy shop.yaml
see page /version
write_shop v2; zlayer deploy shop.yaml; see page /version
