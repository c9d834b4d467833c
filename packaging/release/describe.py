"""Writes install.sh and release.json for the release archives in a folder. Needs no installed packages.

`python3 packaging/release/describe.py FOLDER VERSION [URL]`: the files will be published at URL; {version} in it is
replaced. The client's wheel contains both files, so `zlayer machine add` installs exactly this release.
With RELEASE_KEY, the file of an ssh key, install.sh.sig is its signature and allowed_signers has the public key.
"""

import hashlib
import json
import os
import subprocess
import sys
from pathlib import Path

# The kinds of archives, and the ends of their names. A server compiles the source if its processor has no archive.
KINDS = {"amd64": "linux-amd64.tar.xz", "arm64": "linux-arm64.tar.xz", "source": "source.tar.gz"}
NAMESPACE = "zlayer-release"  # of the signatures: ssh-keygen(1)
TEMPLATE = Path(__file__).with_name("install.sh.in")


def describe(folder: Path, version: str, url: str = "") -> None:
    """Write both files. Archives that are not in the folder are left out."""
    url = url.replace("{version}", version).rstrip("/")
    archives = {}
    for kind, ending in KINDS.items():
        path = folder / f"zlayer-{version}-{ending}"
        if path.exists():
            archives[kind] = {
                "name": path.name,
                "size_bytes": path.stat().st_size,
                "sha256": hashlib.sha256(path.read_bytes()).hexdigest(),
                "url": f"{url}/{path.name}" if url else "",
            }
    if not archives:
        raise SystemExit(f"{folder} has no archive of zlayer {version}")
    script = TEMPLATE.read_text("utf-8").replace("@VERSION@", version).replace("@BASE@", url)
    for kind in KINDS:
        script = script.replace(f"@SHA256_{kind}@", archives.get(kind, {"sha256": ""})["sha256"])
    (folder / "install.sh").write_text(script, "utf-8")
    (folder / "install.sh").chmod(0o755)
    text = json.dumps({"version": version, "url": url, "archives": archives}, indent=2)
    (folder / "release.json").write_text(f"{text}\n")


def sign(folder: Path, key: str) -> None:
    """Sign install.sh; docs/install.md says how to verify it."""
    script = folder / "install.sh"
    script.with_suffix(".sh.sig").unlink(missing_ok=True)
    subprocess.run(["ssh-keygen", "-q", "-Y", "sign", "-f", key, "-n", NAMESPACE, script], check=True)
    public = subprocess.run(["ssh-keygen", "-y", "-f", key], check=True, stdout=subprocess.PIPE, text=True).stdout
    (folder / "allowed_signers").write_text(f'zlayer namespaces="{NAMESPACE}" {public}')


if __name__ == "__main__":
    describe(Path(sys.argv[1]), *sys.argv[2:])
    if os.environ.get("RELEASE_KEY"):
        sign(Path(sys.argv[1]), os.environ["RELEASE_KEY"])
