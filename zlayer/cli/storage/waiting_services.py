"""Asks the server which services wait for their data."""

from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.model.api import DeploymentProgress
from zlayer.model.storage.missing_data_core import waits_for_data


def find_waiting(client: ApiClient, deployment: str) -> list[str]:
    """Return the services that a restore of the cluster's state has left without their data."""
    services = client.get(deployment_path(deployment, "/status"), DeploymentProgress).services
    return [service.name for service in services if waits_for_data(service.scale)]
