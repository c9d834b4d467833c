"""An answer with records that contain themselves is refused like any other that cannot be read."""

import pytest

from zlayer.client.responses import AnswerUnreadableError, decode_response
from zlayer.model.origins import OriginsView


def test_an_unreadable_answer_with_the_parts_of_variables_is_named() -> None:
    with pytest.raises(AnswerUnreadableError, match="edition"):
        decode_response(b'{"edition": "seven"}', OriginsView)
