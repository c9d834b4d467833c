"""The process that sends notifications by Apprise."""

import os
import subprocess
import sys

import msgspec
from rig.security.issuer import Issuer

from zlayer.observability.notifications.child_request import ChildRequest


def test_a_message_reaches_a_receiver_whose_certificate_has_no_key_identifier(tmp_path):
    receiver = Issuer(tmp_path)
    with receiver.serving():
        request = ChildRequest(address=receiver.url.replace("https", "jsons") + "/hook", title="a title", body="a text")
        argv = [sys.executable, "-m", "zlayer.observability.notifications.apprise_child"]
        env = {**os.environ, "REQUESTS_CA_BUNDLE": str(receiver.ca)}
        done = subprocess.run(argv, input=msgspec.json.encode(request), env=env, capture_output=True, timeout=60)
    assert receiver.requests == ["/hook"], done.stderr
