"""The one list of problems, which `status`, `top`, `why`, the dashboard, messages and a metric show.

To report something new, write a function that yields a `Problem`. If `ClusterStatus` has its facts, add the function to
`FINDERS` (finder_core.py); else to `ProblemSources.finders` (daemon/problems.py). A row in `KINDS` (kinds_core.py) is
needed only for a delay or a text of its own.
"""
