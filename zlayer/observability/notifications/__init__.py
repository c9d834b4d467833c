"""Tells operators when something fails, and when it works again (docs/notify.md)."""

from zlayer.observability.notifications.collector import NoticesCollector
from zlayer.observability.notifications.loop import NoticeLoop
from zlayer.observability.notifications.old_forms import Sources
from zlayer.observability.notifications.targets import NoticeTargets

__all__ = ["NoticeLoop", "NoticeTargets", "NoticesCollector", "Sources"]
