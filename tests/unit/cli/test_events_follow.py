"""`zlayer events --follow` prints each event once, also when the server folds repeats."""

import itertools
from types import SimpleNamespace

import msgspec
import pytest

from zlayer.cli.status import events
from zlayer.model.decision import Decision


def test_folded_repeats_and_the_older_events_that_they_uncover_are_not_new(monkeypatch: pytest.MonkeyPatch) -> None:
    older, *repeats, new = (Decision(at=at, kind="exited", deployment="shop") for at in (1.0, 2.0, 3.0, 4.0, 5.0))
    folded = msgspec.structs.replace(repeats[-1], count=3, first_at=2.0)
    answers = ([msgspec.Raw(msgspec.json.encode(event)) for event in page] for page in (repeats, (older, folded, new)))
    monkeypatch.setattr(events, "connect", lambda: SimpleNamespace(get=lambda *_, **__: next(answers)))
    monkeypatch.setattr(events, "MAX_EVENTS", 3)
    monkeypatch.setattr(events, "POLL_S", 0)
    printed = itertools.islice(events._follow_events({}, 50), 4)
    assert [msgspec.json.decode(raw, type=Decision) for raw in printed] == [*repeats, new]
