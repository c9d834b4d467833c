#!/bin/bash
# Uploads the files of `make release` as a draft release at GitHub, with the version's section of CHANGELOG.md.
# A repeated run replaces the files of the draft. Usage: TAG=vVERSION packaging/draft_release.sh [--check-tag]
set -euo pipefail
cd "$(dirname "$0")/.."
dist=${DIST:-dist}
fail() { echo "$1" >&2; exit 1; }

version=$(sed -n 's/^__version__ = "\(.*\)"$/\1/p' zlayer/__init__.py)
[ "${TAG-}" = "v$version" ] || fail "This source is version $version, but the tag is '${TAG-}'. Use TAG=v$version."
[ "${1-}" != --check-tag ] || exit 0

files=("$dist"/{install.sh,release.json} "$dist/zlayer-$version"-linux-{amd64,arm64}.tar.xz)
files+=("$dist/zlayer_client-$version-py3-none-any.whl")
for file in "${files[@]}"; do
  [ -f "$file" ] || fail "There is no $file. Type: make release UNTESTED=1"
done
[ ! -f "$dist/install.sh.sig" ] || files+=("$dist"/{install.sh.sig,allowed_signers})
command -v gh >/dev/null || fail "This needs GitHub's command line. Type: apt-get install -y gh"

case $(gh release view "$TAG" --json isDraft --jq .isDraft 2>/dev/null) in
  true) gh release upload "$TAG" --clobber "${files[@]}" ;;
  false) fail "$TAG is published, and servers check the hashes of its files. Use a new version." ;;
  *)
    awk -v version="$version" '/^## / {is_own = index($0, version); next} is_own' CHANGELOG.md |
      gh release create "$TAG" --draft --verify-tag --title "zlayer $version" --notes-file - "${files[@]}"
    ;;
esac
