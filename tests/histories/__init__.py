"""Random histories of operations and faults on a database, and the rules that must hold for its data throughout.

`python -m histories FIRST COUNT` runs simulated ones, `--real` runs them on real nodes with PostgreSQL.
"""
