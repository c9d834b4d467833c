"""The job of a run: fetches one commit, and runs `zlayer ship` on it, as `nobody` in a container of the leader."""
