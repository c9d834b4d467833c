"""A single node without traces does not import slow libraries."""

import subprocess
import sys

SLOW = ("grpc", "opentelemetry.sdk", "opentelemetry.proto")


def test_a_server_imports_slow_libraries_only_when_it_uses_them() -> None:
    code = f"import sys, zlayer.daemon.lifecycle; print([name for name in {SLOW} if name in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=30)
    assert done.stdout.strip() == "[]", done.stderr


def test_importing_aiohttp_does_not_load_the_systems_cas() -> None:
    code = (
        "import os; before = dict(os.environ);"
        "from zlayer.base.ca_bundles import import_aiohttp, shared_tls_context; import_aiohttp();"
        "import aiohttp.connector;"
        "print(aiohttp.connector._SSL_CONTEXT_VERIFIED.cert_store_stats()['x509'], os.environ == before,"
        "shared_tls_context().cert_store_stats()['x509'] > 50)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=30)
    assert done.stdout.strip() == "0 True True", done.stderr


def test_a_deferred_module_is_imported_at_its_first_use() -> None:
    code = """
import sys
from zlayer.cli.deferred_imports import deferring
with deferring("pdb", "yaml", "json"):
    import litestar, json
    print(json.dumps(1), "bdb" in sys.modules, "yaml.dumper" in sys.modules)
print("yaml" in sys.modules, litestar.openapi.plugins.yaml.dump([1]).strip(), "yaml.dumper" in sys.modules)
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=30)
    assert done.stdout.splitlines() == ["1 False False", "False - 1 True"], done.stderr


def test_rarely_used_modules_stay_unloaded_at_the_start_and_work_later() -> None:
    code = """
import sys
from zlayer.cli.deferred_imports import RARELY_USED, deferring
with deferring(*RARELY_USED):
    import zlayer.daemon.lifecycle
print([name for name in RARELY_USED if name in sys.modules])
import yarl
print(yarl.URL("https://bücher.example").raw_host)
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=30)
    assert done.stdout.splitlines() == ["[]", "xn--bcher-kva.example"], done.stderr
