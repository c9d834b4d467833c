"""The one diagnosis of a service: a list of typed conditions, the worst first (`service_core.list_conditions`).

The advice of `status`, the facts of `why`, problems, notifications and the verdict on a deploy are derived from that
list. `zlayer/model/diagnosis/advice_core.py` has the table of the kinds, and says how to add one.
"""
