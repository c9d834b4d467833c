write_shop v1
echo "  old: {image: {name: '$WEB:v1'}, update: {min_healthy_time: 0s}, volumes: [{name: old, target: /d}]}" >>shop.yaml
zlayer deploy shop.yaml
write_shop v1; zlayer deploy shop.yaml
see zlayer volume ls -o name
zlayer down shop; zlayer volume rm --yes shop/old; see field j volume ls
