"""Finds out how an app without a Dockerfile is built and run, and makes the texts of its files. Runs none of its code.

`detect.py` has the order of the steps, which all fill one `App`. The caller reads the files and asks the questions.
"""
