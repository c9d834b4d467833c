write_shop v1 'volumes: [{name: data, target: /data}]' 'user: "0"' 'backup: {schedule: never, proof: {every: never}}'
zlayer backup target add disk ~/backups; zlayer deploy shop.yaml
in_web 'echo saved >/data/note'; zlayer backup create shop/web
zlayer down shop; zlayer volume rm --yes shop/data; zlayer deploy shop.yaml
zlayer restore shop/web --yes; see in_web 'cat /data/note'
