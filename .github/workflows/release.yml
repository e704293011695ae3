name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0  # the version is derived from the last tag
      - name: Build the source distribution and the wheel
        run: pipx run build
      - name: Package the Helm chart, with the wheel's version
        run: |
          version=$(basename dist/*.whl | cut -d- -f2)
          helm package deploy/chart --version "${version/.dev/-dev}" --app-version "$version" --destination dist
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
