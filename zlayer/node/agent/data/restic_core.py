"""What restic's messages mean for a user. Pure."""

import re

from zlayer.errors import BackupTargetError, DataBackupError
from zlayer.model.storage.data import NO_REPOSITORY

LOCKED = "repository is already locked"
WRONG_PASSWORD = "wrong password or no key found"  # noqa: S105 - a message of restic
DAILY_CAP = r"(?i:(?:transaction|download)[\w ()]* cap exceeded)"  # a pattern for Backblaze's messages
# restic 0.14 prints an unexpected error with Go's stack trace: two lines for each function
_STACK_FRAME = re.compile(r"^\S+\n\t\S+\.(?:go|s):\d+$", re.MULTILINE)
_NO_SNAPSHOT = "no matching ID found"
_NO_PACK = re.compile(r"<data/\w+>.*(no such file|not exist|\b404\b)|not found in repository")
_REFUSED = re.compile(rf"Access Denied|[Ss]ignature|Access Key Id|\b40[13]\b|{DAILY_CAP}")
_UNREACHABLE = re.compile(r"\bdial (tcp|udp)\b|no such host|x509|unable to start the sftp session|ssh command exited")


def describe_exit(command: str, printed: str) -> DataBackupError:
    """Return the error for a command of restic that has failed with this output."""
    if missing := find_lost_file(printed):
        return DataBackupError(
            "the target has lost files of the repository",
            why=missing[:1000],
            fix="use another backup or target; `restic check` lists the damage",
        )
    reason = find_reason(printed)
    if _NO_SNAPSHOT in printed:
        return DataBackupError("the target no longer has this backup", why=reason, fix=advise(printed))
    is_target = _REFUSED.search(reason) or _UNREACHABLE.search(reason)
    return (BackupTargetError if is_target else DataBackupError)(
        name_failure(command, reason), why=reason, fix=advise(printed)
    )


def name_failure(command: str, reason: str) -> str:
    """Return what has failed. S3 reports a wrong secret key as a wrong signature, which few users understand."""
    if "signature we calculated" in reason:
        return "the target does not accept the secret key"
    if "Access Key Id" in reason:
        return "the target does not know the access key"
    return f"restic {command} failed"


def find_lost_file(printed: str) -> str:
    """Return the line about a file that the repository lacks; empty: there is none."""
    return next((line for line in reversed(printed.splitlines()) if _NO_PACK.search(line)), "")


def find_reason(printed: str) -> str:
    """Return the part of restic's output that names the cause."""
    lines = [line for line in _STACK_FRAME.sub("", printed).splitlines() if line.strip()]
    if locked := next((line for line in lines if LOCKED in line), ""):
        return locked
    fatal = next((at for at, line in enumerate(lines) if line.startswith("Fatal:")), max(0, len(lines) - 3))
    reason = " ".join(line.removeprefix("Fatal: ") for line in lines[fatal:])[:1000]
    if _REFUSED.search(reason) or _UNREACHABLE.search(reason):  # then restic's question is misleading
        reason = reason.partition(NO_REPOSITORY)[0].strip()
    return reason or "it printed nothing"


def advise(printed: str) -> str:
    """Return what a user can do about restic's output; empty: nothing is known."""
    if LOCKED in printed:
        return "wait until the other restic has finished"
    if WRONG_PASSWORD in printed:
        return (
            "the repository was made with another recovery key: use another folder or bucket, "
            "or restore a state of the cluster that has that key"
        )
    if _NO_SNAPSHOT in printed:
        return "this backup was removed from its target: choose another one of `zlayer backup ls DEPLOYMENT/SERVICE`"
    if re.search(DAILY_CAP, printed):
        return (
            "raise the account's daily caps at the provider, or wait until midnight UTC; "
            "a longer `every` in `backup: {continuous: …}` needs fewer requests"
        )
    if _REFUSED.search(printed):
        advice = "check the credentials: `zlayer backup target add NAME ADDRESS` asks for them again"
        # restic's first read is a HEAD request, whose refusal has no text
        return advice + ". Backblaze also refuses at the account's daily caps" * ("backblazeb2.com" in printed)
    if _UNREACHABLE.search(printed):
        return "check that the node reaches the target; the next backup tries again"
    if NO_REPOSITORY in printed:
        return "if the backups there were deleted, `zlayer backup target add NAME ADDRESS` starts again"
    return ""
