write_shop v1
see python - <<'END'
from pathlib import Path
from zlayer.client import connect

with connect() as client:
    client.deploy("shop.yaml", timeout_s=120)
    client.deploy(Path("shop.yaml").read_bytes().replace(b"web:v1", b"web:v2"))
    print([(service.name, service.status, service.revision) for service in client.status("shop").services])
    print(client.exec("shop/web", ["cat", "/www/version"], timeout_s=30).stdout)
END
