"""Recognizes secrets by their values, in variables with harmless names such as `STRIPE` or `ALERTS_URL`."""

import re

_ISSUED = re.compile(
    r"\b(?:[sr]k_live_|whsec_|gh[pousr]_|github_pat_|glpat-|xox[abp]-|sk-(?:proj|ant)-|SG\.)[\w-]{16}"
    r"|hooks\.slack\.com/\w+/\w|discord(?:app)?\.com/api/webhooks/\d|webhook\.office\.com/\w"
    r"|api\.telegram\.org/bot\d|PRIVATE KEY-----"
)
# 40 hexadecimal digits are a commit, and `pk_` starts a publishable key
_RANDOM = re.compile(r"(?:[0-9a-f]{16}){2,}|(?!pk_|/)(?=.*[a-z])(?=.*[A-Z])(?=.*\d)(?=.*[^\W_]{20})[\w+/.:=-]{32,}")
_PUBLIC_NAME = re.compile(
    r"(?i)(?:^|_)(?:public|vite|react_app|s?ids?|account|zone|price|sha\d*|md5|hash|digest|checksum|fingerprint|commit"
    r"|rev|revision|version|release|build|tag|image|name|bucket|host|url|uri|class|file|path|dir)(?:_|$)"
)


def has_token(text: str) -> bool:
    """Return whether a text contains a key or a webhook in the form of a well-known provider."""
    return _ISSUED.search(text) is not None


def is_token(name: str, value: str) -> bool:
    """Return whether a variable has such a key, or a long random value that its name does not explain."""
    return has_token(value) or (_PUBLIC_NAME.search(name) is None and _RANDOM.fullmatch(value) is not None)
