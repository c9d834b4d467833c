"""A node's history of traffic, paths and resource use, for 30 days."""

from zlayer.node.history.queries_core import HistoryQuery, NodeHistory, add_answers, plan_query
from zlayer.node.history.recorder import HistoryRecorder

__all__ = ["HistoryQuery", "HistoryRecorder", "NodeHistory", "add_answers", "plan_query"]
