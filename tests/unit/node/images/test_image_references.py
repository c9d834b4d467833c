"""The normalized key of a reference, and the stored records."""

import threading
from pathlib import Path

import msgspec
import pytest

from zlayer.errors import FormatTooNewError, InvalidError
from zlayer.node.images.storage import references
from zlayer.node.images.storage.references import REFERENCE, ReferenceIndex, ReferenceRecord, parse_key

PIN = "sha256:" + "a" * 64


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ("nginx", "docker.io/library/nginx:latest"),
        ("docker.io/library/nginx:latest", "docker.io/library/nginx:latest"),
        ("127.0.0.1:3675/zlayer/web:v1", "127.0.0.1:3675/zlayer/web:v1"),
        (f"127.0.0.1:3675/zlayer/web@{PIN}", f"127.0.0.1:3675/zlayer/web@{PIN}"),
        (f"127.0.0.1:3675/zlayer/web:v1@{PIN}", f"127.0.0.1:3675/zlayer/web@{PIN}"),
        ("oci:/srv/layout:v1", "oci:/srv/layout:v1"),
        ("oci:/srv//layout/", "oci:/srv/layout"),
        ("oci-archive:/srv/image.tar", "oci-archive:/srv/image.tar"),
        (f"oci:/srv/layout:v1@{PIN}", f"oci:/srv/layout:v1@{PIN}"),
    ],
)
def test_every_spelling_has_one_key(text: str, key: str) -> None:
    assert parse_key(text)[1] == key
    assert parse_key(key)[1] == key


@pytest.mark.parametrize("text", ["oci:layout", "oci:./layout:v1", "oci-archive:image.tar"])
def test_a_relative_path_has_no_key(text: str) -> None:
    with pytest.raises(InvalidError, match="absolute"):
        parse_key(text)


def record(key: str, **fields: object) -> ReferenceRecord:
    plain = ReferenceRecord(reference=key, digest=PIN, resolved=PIN, platform="linux/amd64", pulled_at=1.0)
    return msgspec.structs.replace(plain, **fields)


@pytest.fixture
def index(tmp_path: Path) -> ReferenceIndex:
    index = ReferenceIndex(tmp_path / "references")
    index.prepare()
    return index


def test_a_record_is_kept_replaced_and_removed(index: ReferenceIndex) -> None:
    assert index.get("a/b:c") is None
    index.put(record("a/b:c"))
    index.put(record("a/b:c", pulled_at=2.0))
    index.put(record("a/a:c"))
    found = index.get("a/b:c")
    assert found is not None
    assert msgspec.structs.replace(found, used_at=0.0) == record("a/b:c", pulled_at=2.0)
    assert [each.reference for each in index.list()] == ["a/a:c", "a/b:c"]
    assert index.remove("a/b:c")
    assert not index.remove("a/b:c")
    assert [each.reference for each in index.list()] == ["a/a:c"]


def test_an_image_that_loses_its_name_is_stored_by_its_digest(index: ReferenceIndex) -> None:
    index.put(record("a.test/b:c", is_sent=True))
    index.touch("a.test/b:c", 500.0)
    used_at = index.list()[0].used_at
    index.put(record("a.test/b:c", resolved="sha256:" + "b" * 64))
    named, lost = index.list()
    assert (named.reference, named.is_sent) == ("a.test/b:c", False)
    assert (lost.reference, lost.is_sent, lost.used_at) == (f"a.test/b@{PIN}", True, used_at)


def test_an_image_pulled_by_digest_does_not_take_over_a_name(index: ReferenceIndex) -> None:
    index.put(record("a.test/b:c"))
    other = "sha256:" + "b" * 64
    assert index.put(record("a.test/b:c", resolved=other, is_pinned=True)).reference == f"a.test/b@{other}"
    assert [one.reference for one in index.list()] == ["a.test/b:c", f"a.test/b@{other}"]


def test_a_record_is_only_amended_while_its_name_means_the_same_image(index: ReferenceIndex) -> None:
    index.amend(record("a.test/b:c"))
    assert index.list() == []
    index.put(record("a.test/b:c"))
    index.amend(record("a.test/b:c", approved_by="rule"))
    index.amend(record("a.test/b:c", resolved="sha256:" + "b" * 64))
    assert [(one.resolved, one.approved_by) for one in index.list()] == [(PIN, "rule")]


def test_the_last_use_is_recorded_to_the_minute(index: ReferenceIndex) -> None:
    index.put(record("a/b:c", pulled_at=2.0))
    stored = index.list()[0].used_at
    index.touch("a/b:c", stored + 30)
    assert index.list()[0].used_at == stored
    index.touch("a/b:c", stored + 90)
    assert index.list()[0].used_at == stored + 90
    index.touch("never/there:c", stored)


def test_a_record_that_does_not_decode_is_absent(index: ReferenceIndex, tmp_path: Path) -> None:
    index.put(record("a/b:c"))
    next((tmp_path / "references").iterdir()).write_bytes(b"{")
    assert index.get("a/b:c") is None
    assert index.list() == []


def test_a_record_of_a_newer_build_is_refused(index: ReferenceIndex) -> None:
    index.put(record("a/b:c", version=REFERENCE.version + 1))
    with pytest.raises(FormatTooNewError):
        index.get("a/b:c")


def test_a_temporary_file_of_a_dead_writer_is_deleted(index: ReferenceIndex, tmp_path: Path) -> None:
    draft = tmp_path / "references" / ".x.json.00000000.tmp"
    draft.write_bytes(b"{")
    index.prepare()
    assert not draft.exists()


def test_a_reference_that_is_removed_while_it_is_amended_stays_removed(index, monkeypatch):
    key, write = "zlayer.local/shop/web:1", references.write_atomically
    index.put(record(key, awaits_deploy=True))
    removal = threading.Thread(target=index.remove, args=(key,))

    def write_slowly(path, content):
        removal.start()
        removal.join(0.2)
        write(path, content)

    monkeypatch.setattr(references, "write_atomically", write_slowly)
    index.amend(record(key))
    removal.join(30)
    assert index.list() == []
