"""Finds out how an app without a Dockerfile is built and run, and makes the texts of its files. Runs none of its code.

`detect.py` has the order of the steps. Each returns a record of `findings.py`, and changes none that it gets. The
caller reads the files and asks the questions. A new language needs a row in `languages.py`, and a reader.
"""
