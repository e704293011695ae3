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
      - name: Install etcd, promtool and Redis, which some tests need
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends etcd-server etcd-client prometheus redis-server
          sudo systemctl stop etcd prometheus redis-server
      - name: Build etcd 3.7, with which the gateway is compared
        run: make etcd-reference
      - name: Run make check-all
        # As root, so that the tests can create network namespaces and mount small disks.
        run: sudo make check-all PYTHON="$(command -v python)"
