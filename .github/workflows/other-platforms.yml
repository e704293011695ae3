# These platforms are untested, so a failure is only a warning; see "Platforms" in CONTRIBUTING.md.
name: Other platforms

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # The steps continue on errors too, because a failed job would still mark the commit in red.
  test:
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
          python-version-file: .python-version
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
