"""What the command line says about a volume that moves."""

import msgspec

from zlayer.cli.status.summary import describe_move
from zlayer.cli.storage.volume_move import describe_pass
from zlayer.model.storage.volume_moves import CopyPass, MoveView

MOVE = MoveView(
    volumes=("shop/data",), services=("shop/db",), source="db1", target="db2", started_at=1.0, state="copying"
)
IDLE = msgspec.structs.replace(MOVE, services=())


def test_status_names_the_step() -> None:
    assert describe_move(MOVE) == "shop/data from db1 to db2: shop/db runs"
    stopped = msgspec.structs.replace(MOVE, state="switching")
    assert describe_move(stopped) == "shop/data from db1 to db2: shop/db is stopped"
    assert describe_move(IDLE) == "shop/data from db1 to db2: no service uses it"


def test_each_pass_says_whether_the_services_ran() -> None:
    live, last = CopyPass(sent_bytes=3 << 20, took_s=4.4), CopyPass(sent_bytes=512, took_s=0.3, is_last=True)
    assert describe_pass(MOVE, live) == "copied while shop/db runs: 3.0Mi in 4 s"
    assert describe_pass(MOVE, last) == "copied the rest after shop/db stopped: 512B in 0 s"
    assert describe_pass(IDLE, live) == "copied the volume: 3.0Mi in 4 s"
