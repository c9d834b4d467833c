# A service without `disposable` writes files outside its volumes. No command stops for them.
write_shop v1 'user: "0"'
zlayer deploy shop.yaml
in_web 'mkdir -p /srv/uploads; echo ann >/srv/uploads/a; echo ann >/guests.json'
write_shop v2 'user: "0"'
see exit_code zlayer plan shop.yaml
see python -c 'import json, sys; print(json.load(sys.stdin)["losses"])' < <(zlayer plan shop.yaml -o json || true)
see exit_code zlayer deploy shop.yaml
see exit_code in_web 'cat /guests.json'
in_web 'echo bob >/guests.json'
see exit_code zlayer restart shop/web
in_web 'echo eve >/guests.json'
see exit_code zlayer rollout undo shop
