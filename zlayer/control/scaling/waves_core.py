"""Decides how long a service keeps replicas that its load no longer needs. Pure.

Normally that is one `cooldown`. A scale-up soon after a scale-down shows that the load comes in waves: from then on,
the highest need of the last minutes is kept, until the load has been calm for a long time.
"""

import math
from typing import TypeAlias

import msgspec

from zlayer.config import AutoscaleLimits

Peaks: TypeAlias = tuple[tuple[float, float], ...]  # start and highest need of each tenth of a window


class Waves(msgspec.Struct, frozen=True, kw_only=True):
    """What the autoscaler remembers of a service across changes of its number of replicas."""

    shrunk_at: float = -math.inf  # the last scale-down
    wave_at: float = -math.inf  # the last sign of a wave
    peaks: Peaks = ()  # of `wave_memory_s`


def add_peak(peaks: Peaks, need: float, now: float, window_s: float) -> Peaks:
    """Return the peaks of the window that ends now, including `need`."""
    span_s = window_s / 10
    peaks = tuple(peak for peak in peaks if peak[0] + span_s > now - window_s)
    if peaks and now < peaks[-1][0] + span_s:
        return (*peaks[:-1], (peaks[-1][0], max(need, peaks[-1][1])))
    return (*peaks, (now, need))


def note_need(waves: Waves, need: float, now: float, limits: AutoscaleLimits) -> Waves:
    """Return the memory with the present need, in replicas."""
    return msgspec.structs.replace(waves, peaks=add_peak(waves.peaks, need, now, limits.wave_memory_s))


def note_change(waves: Waves, before: int, wanted: int, now: float, limits: AutoscaleLimits) -> Waves:
    """Return the memory after the autoscaler has changed the number of replicas."""
    if wanted < before:
        return msgspec.structs.replace(waves, shrunk_at=now)
    is_wave = now < max(waves.shrunk_at, waves.wave_at) + limits.calm_s
    return note_wave(waves, now) if is_wave else waves


def note_wave(waves: Waves, now: float) -> Waves:
    """Return the memory after a sign that the load is not calm."""
    return msgspec.structs.replace(waves, wave_at=now)


def remembered_need(waves: Waves, now: float, limits: AutoscaleLimits) -> float:
    """Return the need that is kept for the next wave, in replicas; 0 while the load is calm."""
    if now >= waves.wave_at + limits.calm_s:
        return 0.0
    return max((need for _, need in waves.peaks), default=0.0)
