# Requires only make and Python 3.11 or newer with its venv module.
FITS := import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 11))
# Prefer the distribution's Python. It is built with profile-guided optimization, without which a
# put takes 20% longer.
PYTHON ?= $(shell for python in /usr/bin/python3 python3.11 python3; do \
	$$python -c '$(FITS)' 2>/dev/null && break; done; echo $$python)
WORKERS ?= auto
SEEDS ?= 300
FROM ?= 0

BIN := .venv/bin
NODES := .venv/.nodes
TESTERS := .venv/.testers
CHARTS := .venv/.charts
TOOLS := .venv/.tools
TOOZ := build/compat/tooz
# Without Go, the gateway is compared only with the installed etcd, which may be older than 3.7.
REFERENCE := $(if $(shell command -v go),etcd-reference)
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile --editable
PYTEST := $(BIN)/python -m pytest --numprocesses=$(WORKERS) --dist=worksteal
NEEDED := Kvorum needs Python 3.11 or newer with its venv module: \
	install python3.11 and python3.11-venv, or choose another one with make PYTHON=...

.PHONY: help env up test sim generate lint coverage docs check check-all exhaustive wheel clean
.PHONY: bench needs-go etcd-reference compat

help:
	@echo 'make up        Install into .venv and run a three-node cluster'
	@echo 'make env       Install into .venv with the development tools'
	@echo 'make test      Run the fast tests, including some against real clusters'
	@echo 'make bench     Measure latency, throughput and failover, against etcd if it is installed'
	@echo 'make sim       Run the node simulation: make sim SEEDS=1000 FROM=0'
	@echo 'make generate  Update the blocking client, the list of the stable API and the tour'
	@echo 'make lint      Check formatting, lint and types'
	@echo 'make coverage  Check that the tests cover every branch of Raft and the messages'
	@echo 'make docs      Build the documentation site into build/site'
	@echo 'make check     Run test, lint, docs and coverage, then the slow tests (what CI runs)'
	@echo 'make check-all Run check, then the mutants, long simulations, fault matrices and benchmarks'
	@echo 'make exhaustive  Run only the tests that check-all adds to check'
	@echo 'make wheel     Build a wheel into build/wheel'
	@echo 'make etcd-reference  Build etcd 3.7 and its tools into build/reference; needs Go'
	@echo 'make compat    Run the tests of etcd, Kubernetes and tooz on etcd 3.7 and on Kvorum; needs Go'
	@echo 'make clean     Remove .venv and the caches'

env: $(TOOLS)

# Separate steps, so that `make up`, `make test` and `make bench` wait only for what they need.
$(NODES): pyproject.toml
	@$(PYTHON) -c '$(FITS)' 2>/dev/null \
		|| { echo '$(NEEDED)' >&2; exit 1; }
	@echo 'make: installing Kvorum into .venv'
	@$(PYTHON) -m venv .venv
	@$(INSTALL) '.[etcd]'
	@touch $@

$(TESTERS): $(NODES)
	@echo 'make: installing the test tools into .venv'
	@$(INSTALL) '.[etcd,test]'
	@touch $@

$(CHARTS): $(NODES)
	@echo 'make: installing the benchmark tools into .venv'
	@$(INSTALL) '.[etcd,bench]'
	@touch $@

$(TOOLS): $(TESTERS)
	@echo 'make: installing the development tools into .venv'
	@$(INSTALL) '.[etcd,test,dev,bench,docs]'
	@touch $@

up: $(NODES)
	@$(BIN)/python launcher.py up

test: $(TESTERS)
	@$(PYTEST)

bench: $(CHARTS)
	@$(BIN)/python -m kvorum.bench.quick

sim: $(NODES)
	@$(BIN)/python -m kvorum.sim --nodes --seeds=$(SEEDS) --from=$(FROM)

# The blocking client comes first, because the list of the API imports it.
generate: env
	@$(BIN)/python -m tests.unasync
	@$(BIN)/python -m tests.client.surface
	@$(BIN)/python -m tests.tour

lint: env
	@$(BIN)/ruff format --check .
	@$(BIN)/ruff check .
	@$(BIN)/mypy

# A run of its own, because tracing doubles the run time of every test in the same process.
coverage: env
	@$(PYTEST) --quiet --cov --cov-report=term --tier=fast \
		tests/messages tests/paper tests/raft tests/raftstore tests/scenarios

docs: env
	@$(BIN)/mkdocs build --strict
	@echo 'make: built build/site; to browse and search it, run .venv/bin/mkdocs serve'

# Simulations and mutants run inside pytest, so that its summary is the last line of output.
# `test` comes first, so that a clean checkout runs it without the development tools.
check: test lint docs coverage
	@$(PYTEST) --tier=slow

check-all: test lint docs coverage $(REFERENCE)
	@$(PYTEST) --tier=slow --tier=exhaustive --seeds=$(SEEDS)

exhaustive: env $(REFERENCE)
	@$(PYTEST) --tier=exhaustive --seeds=$(SEEDS)

wheel: $(NODES)
	@rm -rf build/wheel
	@$(BIN)/python -m pip wheel --quiet --no-deps --wheel-dir build/wheel .

needs-go:
	@command -v go >/dev/null \
		|| { echo 'make $(MAKECMDGOALS) needs Go 1.26: install it from https://go.dev/dl' >&2; exit 1; }

etcd-reference: needs-go
	go build -C tests/etcd/reference -o '$(CURDIR)/build/reference/etcd' go.etcd.io/etcd/server/v3
	go build -C tests/etcd/reference -o '$(CURDIR)/build/reference/etcdctl' go.etcd.io/etcd/etcdctl/v3
	go build -C tests/etcd/reference -o '$(CURDIR)/build/reference/etcdutl' go.etcd.io/etcd/etcdutl/v3

$(TOOZ)/.installed: tests/etcd/compat/requirements.txt
	@echo 'make: installing tooz into $(TOOZ)'
	@$(PYTHON) -m venv $(TOOZ)
	@$(TOOZ)/bin/python -m pip install --quiet --disable-pip-version-check --requirement $<
	@touch $@

# With SUITE=TEXT, runs only the suites that have TEXT in their name.
compat: etcd-reference env $(TOOZ)/.installed
	go test -C tests/etcd/compat/kubernetes -c -vet=off -o '$(CURDIR)/build/compat/kubernetes.test'
	go test -C tests/etcd/compat/etcd -c -vet=off -o '$(CURDIR)/build/compat/etcd-robustness.test'
	go test -C tests/etcd/compat/etcd -c -vet=off -o '$(CURDIR)/build/compat/etcd-common.test' \
		-tags=e2e go.etcd.io/etcd/tests/v3/common
	@$(BIN)/python -m tests.etcd.compat $(SUITE)

clean:
	rm -rf .venv .coverage .hypothesis .mypy_cache .pytest_cache .ruff_cache build VERSION
