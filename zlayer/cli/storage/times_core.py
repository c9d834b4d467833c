"""Reads the times that people type after `--at`. Pure."""

import re
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import msgspec

from zlayer.errors import InvalidError

EXAMPLES = "write e.g. 10m ago, 14:07, yesterday, or '2026-12-21 03:00 UTC'"
NEWEST = ("now", "latest", "newest")
_UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800, "mo": 30 * 86400, "y": 365 * 86400}
_PART = r"(\d{1,6}(?:\.\d+)?) ?(mo|[smhdwy])[a-z]*"
_AGO = re.compile(rf"(?:{_PART},? ?(?:and )?)+(?: ?ago)?")
_CLOCK = re.compile(
    r"(?:(?P<day>today|yesterday|\d{4}-\d\d-\d\d)(?:t|,? (?:at )?))?"
    r"(?P<hour>\d{1,2})(?::(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d+))?)?)?"
    r" ?(?P<half>[ap]m\b)? ?(?P<zone>[-+a-z].*)?",
    re.IGNORECASE,
)
_OFFSET = re.compile(r"(?:utc|gmt)? ?([-+])(\d{1,2}):?(\d\d)?", re.IGNORECASE)
_DAY = re.compile(r"today|yesterday|\d{4}-?\d\d-?\d\d")


class Reading(msgspec.Struct, frozen=True):
    """What a typed time means, in Unix seconds."""

    at: float
    other: float | None = None  # its second meaning, where the zone's clocks are set back or ahead
    is_day: bool = False  # `at` is the day's last second


def read_time(text: str, now: float, local: tzinfo | None = None) -> Reading:
    """Return what a time means. `local`: the zone of times without one; None: this machine's. Raises InvalidError."""
    words, today = " ".join(text.split()), datetime.fromtimestamp(now, UTC).astimezone(local).date()
    try:
        if _DAY.fullmatch(words.lower()):
            return Reading(datetime.combine(_read_day(words, today), time(23, 59, 59), local).timestamp(), is_day=True)
        if _AGO.fullmatch(words.lower()):
            parts = re.findall(_PART, words.lower())
            return Reading(max(1.0, now - sum(float(count) * _UNITS_S[unit] for count, unit in parts)))
        clock = _CLOCK.fullmatch(words)
        if clock is not None and (clock["minute"] or clock["half"]):
            return _read_clock(clock, now, local)
        moment = datetime.fromisoformat(words)
        return _with_other(moment if moment.tzinfo else moment.replace(tzinfo=local))
    except (ValueError, OverflowError, OSError):
        raise InvalidError(f"--at {text!r} is neither a backup's ID nor a time", fix=EXAMPLES) from None


def _read_day(word: str, today: date) -> date:
    days = {"today": 0, "yesterday": 1}.get(word.lower())
    return date.fromisoformat(word) if days is None else today - timedelta(days)


def _read_clock(found: re.Match[str], now: float, local: tzinfo | None) -> Reading:
    hour, half, name = int(found["hour"]), (found["half"] or "").lower(), found["zone"] or ""
    if half and not 1 <= hour <= 12:
        raise ValueError(hour)
    hour = hour % 12 + 12 * (half == "pm") if half else hour
    clock = time(
        hour, int(found["minute"] or 0), int(found["second"] or 0), int(f"{found['fraction'] or ''}000000"[:6])
    )
    zone = _find_zone(name) if name else None
    day = _read_day(found["day"] or "today", datetime.fromtimestamp(now, UTC).astimezone(zone or local).date())
    moment = datetime.combine(day, clock, zone or local)
    if zone is not None or not name:
        return _with_other(moment)
    # An abbreviation such as CST names several zones, so it must be the local one
    for at in (moment.timestamp(), moment.replace(fold=1).timestamp()):
        if datetime.fromtimestamp(at, UTC).astimezone(local).tzname() == name.upper():
            return Reading(at)
    raise InvalidError(f"the time zone {name!r} is not known", fix="write UTC, +01:00, or a name such as Europe/Berlin")


def _find_zone(name: str) -> tzinfo | None:
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if offset := _OFFSET.fullmatch(name):
        return timezone(int(f"{offset[1]}1") * timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0)))
    try:
        return ZoneInfo(name) if "/" in name else None
    except ZoneInfoNotFoundError:
        return None


def _with_other(moment: datetime) -> Reading:
    at, other = moment.timestamp(), moment.replace(fold=1).timestamp()
    return Reading(at, None if other == at else other)
