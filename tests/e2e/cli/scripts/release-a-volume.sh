write_shop v1 'volumes: [{name: data, target: /data}]' 'user: "0"'; zlayer deploy shop.yaml
zlayer stop shop; see zlayer volume release shop/data --yes
see zlayer start shop/web; see page /version
zlayer stop shop; zlayer scale shop/web 1; see page /version
see zlayer restore --all
