"""The kinds of projects. `kind.py` has the interface of their modules, and `reading.KINDS` their order."""
