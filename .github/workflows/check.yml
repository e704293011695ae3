name: Check

on:
  push:
    branches: [main]
  pull_request:
  workflow_call: # by release.yml; add no conditional job, because skipping it may skip publishing

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version-file: .python-version
      - name: Install etcd, promtool and Redis, which some tests need
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends etcd-server etcd-client prometheus redis-server
          sudo systemctl stop etcd prometheus redis-server
      - name: Install GCC, Node.js and SeaweedFS, the S3 server for the tests of backups
        run: |
          "$CONDA/bin/conda" create --quiet --yes --prefix "$RUNNER_TEMP/programs" \
            --override-channels --channel conda-forge gcc=16 nodejs=26 seaweedfs=4.18
          sudo ln -sf "$RUNNER_TEMP"/programs/bin/{gcc,node,weed} /usr/local/bin/
      - name: Run make check
        # As root, so that the tests can create network namespaces and mount small disks.
        run: sudo make check PYTHON="$(command -v python)"
