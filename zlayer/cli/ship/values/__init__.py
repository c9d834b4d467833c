"""Decides which variables and secrets of a compose project are sent, and which the server keeps."""
