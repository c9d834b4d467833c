"""Families of commands that users confuse. The help of each member names the others; docs/similar-commands.md compares
them."""

FAMILIES: tuple[dict[str, str], ...] = (
    {
        "restore": "a service's data, from a backup target",
        "backup restore": "the whole server, without its volumes",
        "db load": "one database, from a dump",
        "volume restore": "one volume, from a tar file",
    },
    {
        "stop": "ends the replicas; requests fail",
        "freeze": "pauses replicas in memory; they get no requests",
        "proxy pause": "lets requests wait; the replicas run",
        "maintenance on": "answers with a page; the replicas run",
        "rollout pause": "pauses an update; requests are served",
        "down": "deletes the deployment, except its volumes",
    },
    {
        "token": "lets a machine join the cluster",
        "access token": "lets a person use the API",
        "access key": "lets a program use the API",
        "sign-in": "lets people use an account at a provider",
        "ctx sign-in": "signs you in with such an account",
        "login": "lets the node pull from a registry",
    },
    {
        "keys": "the key that encrypts secrets",
        "backup key": "the key that opens backups",
        "access rotate": "the key that signs tokens of the API",
        "certificate rotate-ca": "the CA of nodes, API and internal HTTPS",
        "cluster rotate-ca": "the CA of the servers' shared state",
    },
    {
        "machine add": "installs and adds a machine, by ssh",
        "join": "adds this machine, with a join token",
        "node": "lists, drains and removes machines",
        "cluster": "manages the state of several servers",
    },
)


def see_also(command: str) -> str:
    """Return the end of a command's help, which lists the other members of its family."""
    [family] = [family for family in FAMILIES if command in family]
    others = {name: text for name, text in family.items() if name != command}
    width = max(map(len, others))
    lines = [f"  zlayer {name:{width}}  {text}" for name, text in others.items()]
    return "\n".join(["\b", "See also:", *lines])  # after \b, click keeps the line breaks
