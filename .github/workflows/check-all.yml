name: Check all

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check-all:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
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
      - name: Build etcd 3.7, with which the gateway is compared
        run: make etcd-reference
      - name: Run make check-all
        # As root, so that the tests can create network namespaces and mount small disks.
        run: sudo make check-all PYTHON="$(command -v python)"

  # `make check-all` runs the same seeds every time. These have never been run.
  new-seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        mode: ["", "--nodes", "--regions", "--nodes --liveness", "--regions --liveness"]
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version-file: .python-version
      - name: Install Kvorum
        run: python -m pip install --editable .
      - name: Simulate for half an hour
        # The summary ends with the command that replays each failure.
        run: |
          echo "To replay a failure, check out $GITHUB_SHA"
          python -m kvorum.sim ${{ matrix.mode }} --minutes 30 --keep-going \
            --from "$(date +%s)000"
