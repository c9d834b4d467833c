"""zlayer: containers on Linux machines, declared in one YAML file, without Kubernetes.

docs/architecture.md describes the packages, and which may import which.
"""

import sys

__version__ = "0.8.0"
# the API's socket; defined here because shell completion imports no other module
DEFAULT_SOCKET = "/run/zlayer/zlayer.sock"


class _OldModules:
    """Import hook that finds a renamed module by its old name. It loads the table of old names only when needed."""

    @staticmethod
    def find_spec(name, path=None, target=None):  # type: ignore[no-untyped-def]  # importing the types takes 20 ms
        if name.startswith("zlayer.") and name != "zlayer.renamed":
            from zlayer.renamed import old_module

            return old_module(name)
        return None


sys.meta_path.append(_OldModules)
