write_compose 'volumes: ["data:/data"]'; echo 'volumes: {data: {}}' >>compose.yaml
zlayer convert -o shop.yaml; zlayer deploy shop.yaml; in_web 'echo kept >/data/note'
sed -i 's/web:v1/web:v2/' compose.yaml; rm shop.yaml
zlayer convert -o shop.yaml; zlayer deploy shop.yaml
see page /version; see in_web 'cat /data/note'
