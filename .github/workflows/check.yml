name: Check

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
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.15"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Install etcd and promtool, which some tests compare with
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends etcd-server etcd-client prometheus
          sudo systemctl stop etcd prometheus
      - name: Run make check
        # As root, so that the tests can create network namespaces and mount small disks.
        run: sudo make check PYTHON="$(command -v python)"
