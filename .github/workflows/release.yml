# Builds the files of a release for a tag such as v1.2.3. A maintainer publishes the draft.
name: release
on:
  push:
    tags: ["v*"]
permissions: {contents: write}
jobs:
  draft:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - run: make check-tag TAG="$GITHUB_REF_NAME"
      - run: sudo make release UNTESTED=1 RELEASE_URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - run: make draft-release TAG="$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
