"""Histories in which servers are lost and targets are read: does a recovery return the right rows?"""
