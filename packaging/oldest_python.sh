#!/bin/bash
# Runs the unit tests on the distribution's Python, in build/oldest. That of Debian 12 is the oldest that zlayer supports.
set -euo pipefail
cd "$(dirname "$0")/.."
environment=$PWD/build/oldest python=$PWD/build/oldest/bin/python

/usr/bin/python3 -m venv "$environment"
for lock in packaging/pip.lock requirements.lock; do
  "$python" -m pip install -q --disable-pip-version-check --no-deps --require-hashes -r "$lock"
done

# The native modules of the checkout use the stable ABI, so they load as they are.
echo "$PWD" >"$("$python" -c 'import site; print(site.getsitepackages()[0])')/zlayer.pth"
sed "1s|.*|#!$python|" .venv/bin/zlayer | install /dev/stdin "$environment/bin/zlayer"
"$python" -m pytest -q -n 2 --again-alone -m 'not long and not root' tests/unit
