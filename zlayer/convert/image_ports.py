"""The HTTP ports of well-known images, for a proxy's route without a port.

Proxies take that port from the image. This table serves where the image cannot be read, as in `zlayer convert`.
"""

import re

from zlayer.convert.service_draft import ServiceDraft

# Port → last parts of the images' names, with their owner if others have the same name
_IMAGES = {
    80: "audiobookshelf bookstack caddy filebrowser freshrss gotify/server heimdall httpd matomo nextcloud nginx"
    " pgadmin4 phpmyadmin vaultwarden/server whoami wordpress",
    2368: "ghost",
    3000: "forgejo gitea grafana hedgedoc homepage outline umami",
    3001: "uptime-kuma",
    4181: "traefik-forward-auth",
    5678: "n8n",
    8080: "adminer keycloak",
    8096: "jellyfin",
    9000: "goauthentik/proxy goauthentik/server minio",
    9090: "prometheus",
    9091: "authelia",
}
_PORTS = {name: port for port, names in _IMAGES.items() for name in names.split()}


def default_port(draft: ServiceDraft) -> int | None:
    """Return the usual HTTP port of the service's image, else the lowest one that it exposes, as Traefik does."""
    image, direct = str(draft.fields["image"]["name"]), draft.project.direct
    owner, name = f"//{image}".rsplit("/", 2)[1:]
    name = re.split(r"[:@]", name)[0]
    usual = _PORTS.get(f"{owner}/{name}", _PORTS.get(name))
    return usual or min(direct.exposed_ports(image) if direct is not None and not draft.context else (), default=None)
