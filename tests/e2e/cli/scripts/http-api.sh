api() { curl -sS -m 120 -o /dev/null -w '%{http_code}' --unix-socket "$ZLAYER_SOCKET" "http://node/api/v1/$1" "${@:2}"; }
write_shop v1
python -c 'import json; print(json.dumps({"spec": open("shop.yaml").read()}))' >request.json
see api plan --json @request.json
see api deployments --json @request.json
zlayer rollout status shop; see page /version
see api deployments --json @request.json
see api deployments/shop -X DELETE
