"""The API of deploys from repositories: the routes for users, and the listener for the job of a run."""
