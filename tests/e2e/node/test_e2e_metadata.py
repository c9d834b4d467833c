"""Who reaches a cloud's metadata service. Addresses in the test's own namespace take the place of the real ones."""

import json
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.builder_node import DOCKERFILE, usual_weight, write_project
from rig.instance import Instance
from rig.specs import service

pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

METADATA4, METADATA6, OTHER = "192.0.2.1", "2001:db8::1", "192.0.2.3"
STAND_IN = f"""
import msgspec, zlayer.config
msgspec.structs.force_setattr(zlayer.config.Config().network, "metadata_addresses", {(METADATA4, METADATA6)})
"""
OUTSIDE = f"""
echo; read _
ip addr add {METADATA4}/24 dev uplink && ip addr add {OTHER}/24 dev uplink &&
ip addr add {METADATA6}/64 dev uplink nodad && ip link set uplink up &&
exec /usr/bin/python3 -c 'import socket
listener = socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)
print(flush=True)
while True: listener.accept()[0].close()'
"""
CONNECT = """
import errno, socket, sys
for address in sys.argv[1:]:
    client = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    print(errno.errorcode.get(client.connect_ex((address, 80)), "OK"), end=" ")
"""
REFUSED, REACHED = "ECONNREFUSED ECONNREFUSED OK", "OK OK OK"


@pytest.fixture
def cloud(instance: Instance) -> Iterator[Instance]:
    """A running node whose router also listens on port 80 of the three addresses."""
    instance.preparation = STAND_IN
    instance.start()
    argv = ["unshare", "--net", "sh", "-c", OUTSIDE]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as outside:
        try:
            assert outside.stdin is not None
            assert outside.stdout is not None
            outside.stdout.readline()
            instance.inside("ip", "link", "set", "uplink", "netns", str(outside.pid))
            outside.stdin.write(b"\n")
            assert outside.stdout.readline()
            yield instance
        finally:
            outside.kill()


def connect(node: Instance, name: str) -> str:
    return node.zlayer("exec", name, "--", "python3", "-c", CONNECT, METADATA4, METADATA6, OTHER).stdout.strip()


def test_only_the_setting_opens_the_metadata_service_and_never_to_previews_or_builds(
    cloud: Instance, tmp_path: Path
) -> None:
    def status() -> str:
        return " ".join(cloud.zlayer("status", check=False).stdout.split())

    head = {"version": "v1", "deployment": "shop", "environments": {"preview": {}}}
    file = json.dumps(head | {"services": {"web": service(endpoints=[]), "quiet": service(endpoints=[])}})
    cloud.deploy(file)
    cloud.zlayer("ship", str(cloud.spec_file(file)), "--preview", "a", "--yes")
    assert "metadata" not in status()
    assert connect(cloud, "shop/web") == REFUSED
    cloud.wait(lambda: "shop/web was refused access" in status(), "the problem")
    assert "`allow_metadata: true`" in status()
    assert "shop/quiet was refused" not in status()

    (cloud.config / "config.yaml").write_text("allow_metadata: true\n")
    assert cloud.server is not None
    cloud.server.send_signal(signal.SIGHUP)
    cloud.wait(lambda: connect(cloud, "shop/web") == REACHED, "the setting to apply")
    assert connect(cloud, "shop-preview-a/web") == REFUSED
    cloud.wait(lambda: "previews never reach it" in status(), "the preview's problem")
    assert "shop/web was refused access" not in status()

    project, nc = write_project(tmp_path / "built"), "/bin/busybox nc"
    script = f"{nc} {OTHER} 80 && ! {nc} {METADATA4} 80 && ! {nc} {METADATA6} 80"
    (project / "Dockerfile").write_text(f"{DOCKERFILE}RUN {json.dumps(['/bin/busybox', 'sh', '-c', script])}\n")
    cloud.zlayer("node", "label", "node-1", "builder=yes")
    with usual_weight(cloud.tag):
        cloud.zlayer("ship", str(project), "--builder", "node-1")
    assert f"{cloud.tag}_build" not in cloud.inside("nft", "list", "tables")
