"""Repositories whose pushes the cluster deploys: records, bodies of the API, and the messages of a run's job."""
