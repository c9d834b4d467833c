"""Decides which files of a mounted path are sent, and which the server keeps."""
