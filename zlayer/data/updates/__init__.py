"""The backup before an update, and the way back after one that has failed."""
