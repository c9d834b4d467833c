"""The one list of problems, which `status`, `top`, `why`, the dashboard, messages and a metric show.

To report something new, write a function that yields a `Problem`. If `ClusterStatus` has its facts, add the function to
`FINDERS` (finder_core.py); else to `ProblemSources.finders` (daemon/problems.py). Its kind needs a row in
zlayer/model/diagnosis/problem_kinds.py, and a line in docs/limits.md.
"""
