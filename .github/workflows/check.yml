name: Check

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      skip-other-platforms:
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.15"]
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: ${{ matrix.python }}
      - name: Install etcd, promtool and Redis, which some tests need
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends etcd-server etcd-client prometheus redis-server
          sudo systemctl stop etcd prometheus redis-server
      - name: Install SeaweedFS, the S3 server for the tests of backups
        run: |
          "$CONDA/bin/conda" create --quiet --yes --prefix "$RUNNER_TEMP/seaweedfs" \
            --override-channels --channel conda-forge seaweedfs=4.18
          sudo ln -s "$RUNNER_TEMP/seaweedfs/bin/weed" /usr/local/bin/weed
      - name: Run make check
        # As root, so that the tests can create network namespaces and mount small disks.
        run: sudo make check PYTHON="$(command -v python)"

  # These platforms are untested, so a failure is only a warning; see "Platforms" in CONTRIBUTING.md.
  # The steps continue on errors too, because a failed job would still mark the commit in red.
  other-platforms:
    if: ${{ !inputs.skip-other-platforms }}
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    continue-on-error: true
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.11"
      - name: Run make test
        id: fast
        continue-on-error: true
        timeout-minutes: 20
        run: make test PYTHON="$(command -v python)"
      - name: Test real clusters
        id: clusters
        continue-on-error: true
        timeout-minutes: 10
        run: >-
          .venv/bin/pytest
          tests/cluster/operations/test_platforms.py tests/cluster/faults/test_kill_leader.py
      - name: Check the guarantees under faults
        id: torture
        continue-on-error: true
        timeout-minutes: 10
        run: .venv/bin/kvorum torture --minutes 2
      - name: Report failures
        if: contains(steps.*.outcome, 'failure')
        run: echo "::warning::Tests have failed on ${{ matrix.runner }}. See this job's log."
