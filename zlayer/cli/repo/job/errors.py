"""The errors with which a job ends apart from those of `zlayer ship`."""

from zlayer.errors import ZlayerError
from zlayer.model.repos.records import Trouble


class FetchFailedError(ZlayerError):
    """The commit cannot be checked out."""

    code = "fetch-failed"

    def __init__(self, trouble: Trouble) -> None:
        super().__init__(trouble.what, why=trouble.why, fix=trouble.fix)
        self.trouble = trouble


class NeedsPersonError(ZlayerError):
    """A push has met a step that only a person may take."""

    code = "needs-person"
