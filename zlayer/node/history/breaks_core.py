"""Follows each path of a service from one revision to the next, to find those that a deploy has broken. Pure.

A revision is on trial for a path until it has answered that path ten times in a row. Later failures have other causes,
such as a database that is down, which a rollback does not repair.
"""

import heapq
import re
from http import HTTPStatus
from typing import TypeAlias

import msgspec

PROVING_ANSWERS = 10
ONSET_S = 600.0  # errors that start later after a revision's first answer did not begin with that revision
MAX_TRIALS = 200  # of a service
# Quotes, markup, NUL, templates and `..`: many apps answer such probes with 500 in every revision
_find_probe = re.compile(rb"(?i)['<>\\`]|\.\.|\$\{|%(?:00|27|3c|3e|5c|60|2e%2e|24%7b)").search
_INTENDED = (HTTPStatus.NOT_IMPLEMENTED, HTTPStatus.SERVICE_UNAVAILABLE)  # 503: maintenance or load shedding


class Trial(msgspec.Struct, array_like=True, gc=False):
    """How one path fares with the newest revision that has served it. New fields belong at the end."""

    revision: int = 0
    worked_in: int = 0  # the last earlier revision with which the path worked; 0: none
    answered_in: int = 0  # the deployment's revision at the last good answer: not every deploy replaces the replicas
    requests: int = 0
    errors: int = 0
    streak: int = 0  # good answers since the last error
    sampled: int = 0  # requests that were read, of all revisions
    failed_at: float = 0.0  # Unix seconds of the last error
    begun_at: float = 0.0  # when the revision first answered
    first_error_at: float = 0.0  # the revision's first error, if the path's errors began with it
    has_just_failed: bool = False  # the last answer was an error
    is_inherited: bool = False  # the last answer of the former revision was an error
    failed_before: int = 0  # errors with the revisions before, if most requests have failed with each of them
    failed_in_row: int = 0  # errors since the last good answer, of whichever revision

    @property
    def has_stopped_working(self) -> bool:
        """Whether the path has worked once, and its last requests have all failed."""
        return self.failed_in_row > 1 and bool(self.answered_in or self.worked_in)

    @property
    def is_failing(self) -> bool:
        """Whether the revision is on trial, and has errors. A path that was requested once is not reported."""
        return self.streak < PROVING_ANSWERS and self.errors > 0 and self.sampled > 1

    def count(self, status: int, weight: int, revision: int, current: int, *, is_clean: bool, at: float) -> None:
        """Add an answer of a replica of `revision`. `current`: the deployment's revision. `is_clean`: the path had
        no error at about the same time."""
        self.sampled += 1
        if revision > self.revision:
            if self.answered_in and (self.streak >= PROVING_ANSWERS or 2 * self.errors < self.requests):
                self.worked_in = min(self.answered_in, revision - 1)
            is_broken = self.streak < PROVING_ANSWERS and 2 * self.errors > self.requests
            self.failed_before = self.failed_before + self.errors if is_broken else 0
            self.revision, self.answered_in, self.requests, self.errors, self.streak = revision, 0, 0, 0, 0
            self.begun_at, self.first_error_at, self.is_inherited = at, 0.0, self.has_just_failed
        is_error = status >= HTTPStatus.INTERNAL_SERVER_ERROR
        self.failed_at = at if is_error else self.failed_at
        if revision < self.revision:
            return
        self.requests += weight
        self.has_just_failed = is_error
        self.failed_in_row += weight if is_error else 0
        if status < HTTPStatus.BAD_REQUEST:
            self.failed_in_row = 0
            self.answered_in = max(revision, current)
            self.streak += is_clean
        elif is_error and self.streak < PROVING_ANSWERS:
            if not (self.errors or self.is_inherited) and at < self.begun_at + ONSET_S:
                self.first_error_at = at
            self.errors += weight
            self.streak = 0


Trials: TypeAlias = dict[str, Trial]  # by path


def is_evidence(status: int, target: bytes) -> bool:
    """Return whether a replica's answer says anything about its revision."""
    if status < HTTPStatus.INTERNAL_SERVER_ERROR:
        return status not in (0, HTTPStatus.NOT_FOUND)
    return status not in _INTENDED and not _find_probe(target)


def keep_frequent(trials: Trials) -> Trials:
    """Return the most requested paths, with room for new ones."""
    return dict(heapq.nlargest(MAX_TRIALS * 3 // 4, trials.items(), key=lambda item: item[1].sampled))
