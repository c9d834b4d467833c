"""Deploys from repositories: the leader polls each branch, and runs `zlayer ship` as a job."""
