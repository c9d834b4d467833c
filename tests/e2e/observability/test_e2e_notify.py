"""A real node tells a webhook what fails, once, and when it works again."""

from collections.abc import Iterator
from typing import Any

import pytest
from rig.instance import Instance
from rig.observability.receivers import WebReceiver, with_limits
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]

PORT = 9876
CHECK = {"type": "http", "url": "http://echo:8080/health"}
HEALTH = {"interval": "200ms", "timeout": "1s", "retries": 2, "start_grace": "20s", "check": CHECK}


@pytest.fixture
def hook(instance: Instance) -> Iterator[WebReceiver]:
    """A webhook that gets the node's messages; all times are short."""
    channel = instance.space.socket()
    channel.bind(("127.0.0.1", PORT))
    with WebReceiver(channel) as made:
        instance.preparation = with_limits(
            check_s=0.2, group_s=1.0, service_after_s=3.0, service_absent_s=1.0, retry_first_s=0.5, heartbeat_s=1.0
        )
        instance.start()
        instance.zlayer("notify", "add", "hook", f"http://127.0.0.1:{PORT}/")
        yield made


def states(hook: WebReceiver) -> list[list[tuple[str, str]]]:
    """Return the problems of each message with their state."""
    return [[(one["id"], one["state"]) for one in message["problems"]] for message in hook.messages]


@pytest.mark.long
def test_a_sick_service_is_two_messages_even_if_the_leader_is_killed(instance: Instance, hook: WebReceiver) -> None:
    instance.deploy(deployment("lab", echo=service(health=HEALTH)))
    (replica,) = instance.replicas("lab/echo")

    def answer(status: int) -> None:
        assert instance.ask(f"/health?status={status}", method="POST", address=replica["address4"]).status == 200

    def problems() -> Any:
        return instance.metric("zlayer_notify_problems")

    answer(503)
    instance.wait(problems, "the problem to be stored")
    instance.kill_server()
    assert hook.messages == []
    instance.start()
    instance.wait(lambda: hook.messages, "the message of the next leader")
    (message,) = hook.messages
    assert (message["title"], message["kind"]) == ("lab/echo has no ready replica", "failure")
    assert "Type: zlayer why lab/echo" in message["text"]
    assert message["at"] - message["problems"][0]["since"] >= 4  # the delay, and the wait for other problems
    answer(200)
    instance.wait(lambda: len(hook.messages) > 1, "the message that it works again")
    assert states(hook) == [[("service/lab/echo", "new")], [("service/lab/echo", "resolved")]]
    assert hook.messages[1]["title"] == "lab/echo is ready again"


@pytest.mark.long
@pytest.mark.release
def test_a_failed_deploy_is_reported_with_its_cause(instance: Instance, hook: WebReceiver) -> None:
    instance.zlayer("notify", "add", "--heartbeat", f"http://127.0.0.1:{PORT}/beat")
    instance.deploy(deployment("lab", web=service("web:v1")))
    crash = service("web:v1", command={"entrypoint": ["/bin/sh", "-c", "echo s3cret; exit 3"]})
    assert instance.deploy(deployment("lab", web=crash), check=False).returncode == 1
    instance.wait(lambda: hook.messages, "the message")
    (message,) = hook.messages
    assert message["title"] == "revision 2 of lab failed and was rolled back"
    assert ("exited with code 3" in message["text"], "s3cret" in message["text"]) == (True, False)
    instance.deploy(deployment("lab", web=service("web:v2")))
    instance.wait(lambda: len(hook.messages) > 1, "the message about the next deploy")
    assert states(hook)[1:] == [[("deploy/lab", "resolved")]]
    beats = [path for method, path, _, _ in hook.requests if method == "GET"]
    assert (set(beats), len(beats) > 1) == ({"/beat"}, True)
