"""Each record that gets into the store can be read."""

from types import SimpleNamespace

import msgspec
import pytest

from zlayer.model.storage.continuous import ContinuousRecord, TargetChanges
from zlayer.store import Tables

WITHOUT_POLICY = ContinuousRecord(targets=(TargetChanges(target="nas", policy=None),))


def test_a_value_of_the_wrong_type_is_not_written():
    with pytest.raises(msgspec.ValidationError):
        Tables(None).data_continuous.op_put(("shop", "db"), WITHOUT_POLICY)


def test_json_of_the_wrong_type_is_not_written():
    with pytest.raises(msgspec.ValidationError):
        Tables(None).data_continuous.op_put_json(("shop", "db"), b"[]")


def test_a_continuous_backup_without_a_policy_is_read():
    stored = SimpleNamespace(key="k", mod_revision=1, value=msgspec.json.encode({"v": 1, "d": WITHOUT_POLICY}))
    assert Tables(None).data_continuous.decode(stored).targets == (TargetChanges(target="nas"),)
