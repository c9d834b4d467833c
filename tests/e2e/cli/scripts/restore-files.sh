write_shop v1 'volumes: [{name: data, target: /data}]' 'user: "0"' 'backup: {schedule: never, proof: {every: never}}'
zlayer backup target add disk ~/backups; zlayer deploy shop.yaml
in_web 'echo saved >/data/note'; zlayer backup create shop/web
in_web 'echo later >/data/note'
zlayer restore shop/web --yes; see in_web 'cat /data/note'
zlayer restore shop/web --undo --yes; see in_web 'cat /data/note'
