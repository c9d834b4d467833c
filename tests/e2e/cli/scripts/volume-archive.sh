write_shop v1 'volumes: [{name: data, target: /data}]' 'user: "0"'; zlayer deploy shop.yaml
echo saved >note; zlayer cp note shop/web:/data/note
zlayer volume backup --freeze shop/data -o data.tar.zst
in_web 'echo later >/data/note'
zlayer down shop; zlayer deploy shop.yaml; see in_web 'cat /data/note'
zlayer stop shop; zlayer volume restore --replace shop/data data.tar.zst; zlayer start shop
see in_web 'cat /data/note'
