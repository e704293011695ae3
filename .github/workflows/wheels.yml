name: Wheels

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  compiled:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Build a manylinux wheel
        env:
          VERSION: ${{ matrix.python }}
          CIBW_ENVIRONMENT: COMPILE_KVORUM=1
        run: pipx run cibuildwheel --only "cp${VERSION/./}-manylinux_$(uname -m)" --output-dir dist
      - name: Test it
        # As root, so that the tests can create network namespaces and mount small disks.
        run: sudo make check-compiled PYTHON="$(command -v python)" WHEEL="$(ls dist/*.whl)"
      - uses: actions/upload-artifact@v4
        with:
          name: compiled-${{ matrix.python }}-${{ runner.arch }}
          path: dist

  interpreted:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the source distribution, and the wheel for all other platforms
        run: pipx run build
      - uses: actions/upload-artifact@v4
        with:
          name: interpreted
          path: dist
