"""Random faults in a cluster, judged by the rows of an app's clients.

`steps.py` draws a history, and `rules.py` plays it in a world and checks the invariants. A new fault needs a row in
`steps.ACTIONS` and a method of its name in `simulated.py` and `real.py`; a new promise needs a function in
`rules.CHECKS`. `steps.App` says how the app reacts to a pause.
"""
