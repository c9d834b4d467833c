"""The differences from Docker in the docs are those that the differential test accepts."""

from rig.convert.differences import PAGE, with_table


def test_the_page_has_the_present_table() -> None:
    assert PAGE.read_text() == with_table(PAGE.read_text()), "type: make docs"
