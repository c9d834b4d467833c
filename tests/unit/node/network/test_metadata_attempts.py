"""Which services are reported for the links that the kernel has recorded."""

from types import SimpleNamespace

from zlayer.node.agent.network.metadata_attempts import MetadataAttempts


def test_a_container_that_has_exited_is_reported_until_the_kernel_forgets_it() -> None:
    links = {"zlv1", "zlv-unknown"}
    attempts = MetadataAttempts(lambda: links)
    allocation, service = SimpleNamespace(deployment="Shop"), SimpleNamespace(name="web")
    assignment = SimpleNamespace(allocation=allocation, service=service, environment="")
    attempts.note([(assignment, SimpleNamespace(host_link="zlv1"))])
    for _ in range(2):
        attempts.refresh([], is_allowed=False)
        assert attempts.services == ("shop/web",)
    links.clear()
    attempts.refresh([], is_allowed=False)
    assert attempts.services == ()
