#!/bin/sh
# Installs zlayer-client as a laptop does, and runs the tests that need no node against it. Works on macOS and Linux,
# without root or a compiler. Usage: packaging/test_client.sh [PYTHON]
set -eu
cd "$(dirname "$0")/.."
place=$PWD/build/client-tests

rm -rf "$place"
"${1:-python3}" -m venv "$place"
sed -n 's/^\([A-Za-z0-9._-]*==[^ ;]*\).*/\1/p' requirements.lock >"$place/versions.txt"
"$place/bin/python" -m pip install -q --disable-pip-version-check -c "$place/versions.txt" \
  ./client pytest pytest-asyncio pytest-timeout pytest-xdist hypothesis

"$place/bin/zlayer" --version
grep -v -e '^#' -e '^$' packaging/client-tests.txt >"$place/arguments.txt"
# Unlike `python -m pytest`, this command does not put the checkout's own package on the path. macOS has no fish.
exec "$place/bin/pytest" -q -n 2 -m 'not root and not long' -k 'not fish' "@$place/arguments.txt"
