api() { curl -sS -m 30 --unix-socket "$ZLAYER_SOCKET" "http://node/api/v1/$1" | python -c "import json, sys; j = json.load(sys.stdin); print($2)"; }
write_shop v1
zlayer deploy shop.yaml
see page '/version?a=1'
see api 'proxy/requests?path=/version' 'j[0]["target"]'
see api 'proxy/history?service=shop/web&since_s=604800' 'j["every_s"], sorted(j)'
see api 'node/history' 'j["every_s"], j["usage"][-1]["memory_bytes"] > 0'
see field 'j["state"]' why shop/web
