# Requires only make and Python 3.15 or newer with its venv module.
# tools/venv.sh searches for an interpreter, unless PYTHON names one.
export PYTHON
WORKERS ?= auto
SEEDS ?= 300
FROM ?= 0

BIN := .venv/bin
VENV := .venv/pyvenv.cfg
NODES := .venv/.nodes
TESTERS := .venv/.testers
CHARTS := .venv/.charts
TOOLS := .venv/.tools
TOOZ := build/compat/tooz
# Without Go, the gateway is compared only with the installed etcd, which may be older than 3.7.
REFERENCE := $(if $(shell command -v go),etcd-reference)
INSTALL := sh tools/venv.sh install
PYTEST := $(BIN)/python -m pytest --numprocesses=$(WORKERS) --dist=worksteal
SERIAL_TESTS := $(BIN)/python -m pytest --tier=serial

.PHONY: help env up test sim generate lint coverage docs check check-all exhaustive wheel dist clean
.PHONY: always test-without-linux test-hidden-addresses bench needs-go etcd-reference compat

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
	@echo 'make test-without-linux  Run the fast tests without /proc and the calls that macOS lacks'
	@echo 'make test-hidden-addresses  Run the tests of watches and recipes as through published ports'
	@echo 'make wheel     Build a wheel into build/wheel'
	@echo 'make dist      Build and check the packages, the chart, the release notes and the site; needs Helm'
	@echo 'make etcd-reference  Build etcd 3.7 and its tools into build/reference; needs Go'
	@echo 'make compat    Run the tests of etcd, Kubernetes and tooz on etcd 3.7 and on Kvorum; needs Go'
	@echo 'make clean     Remove .venv and the caches'

env: $(TOOLS)

# This always runs, but it replaces the file only if another interpreter is chosen.
$(VENV): always
	@sh tools/venv.sh create

# Separate steps, so that `make up`, `make test` and `make bench` wait only for what they need.
$(NODES): $(VENV) pyproject.toml
	@$(INSTALL) etcd
	@touch $@

$(TESTERS): $(VENV) pyproject.toml
	@$(INSTALL) etcd,test
	@touch $(NODES) $@

$(CHARTS): $(NODES)
	@$(INSTALL) etcd,bench
	@touch $@

$(TOOLS): $(TESTERS)
	@$(INSTALL) etcd,cloud,test,dev,bench,docs
	@touch $@

up: $(NODES)
	@$(BIN)/python launcher.py up

test: $(TESTERS)
	@$(PYTEST)

test-without-linux: $(TESTERS)
	@$(BIN)/python -m tests.support.without_linux $(PYTEST)

test-hidden-addresses: $(TESTERS)
	@$(PYTEST) --hide-addresses tests/client/test_watches.py tests/recipes

bench: $(CHARTS)
	@$(BIN)/python -m kvorum.bench.quick

sim: $(NODES)
	@$(BIN)/python -m kvorum.sim --nodes --seeds=$(SEEDS) --from=$(FROM)

# The blocking client comes first, because the list of the API imports it.
generate: env
	@$(BIN)/python -m tools.unasync
	@$(BIN)/python -m tools.surface
	@$(BIN)/python -m tools.tour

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

check-all: test lint docs coverage test-without-linux test-hidden-addresses $(REFERENCE)
	@bash .ci/without-root
	@$(SERIAL_TESTS)
	@$(PYTEST) --tier=slow --tier=exhaustive --seeds=$(SEEDS)

exhaustive: env $(REFERENCE)
	@$(SERIAL_TESTS)
	@$(PYTEST) --tier=exhaustive --seeds=$(SEEDS)

wheel: $(NODES)
	@rm -rf build/wheel
	@$(BIN)/python -m pip wheel --quiet --no-deps --wheel-dir build/wheel .

dist: env
	@$(BIN)/python -m tools.dist
	@$(BIN)/mkdocs build --strict
	@echo 'make: built dist, build/release and build/site'

needs-go:
	@command -v go >/dev/null \
		|| { echo 'make $(MAKECMDGOALS) needs Go 1.27: install it from https://go.dev/dl' >&2; exit 1; }

etcd-reference: needs-go
	go build -C tests/etcd/reference -o '$(CURDIR)/build/reference/etcd' go.etcd.io/etcd/server/v3
	go build -C tests/etcd/reference -o '$(CURDIR)/build/reference/etcdctl' go.etcd.io/etcd/etcdctl/v3
	go build -C tests/etcd/reference -o '$(CURDIR)/build/reference/etcdutl' go.etcd.io/etcd/etcdutl/v3

$(TOOZ)/.installed: tests/etcd/compat/requirements.txt | $(VENV)
	@echo 'make: installing tooz into $(TOOZ)'
	@$(BIN)/python -m venv $(TOOZ)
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
	rm -rf .venv .coverage .hypothesis .mypy_cache .pytest_cache .ruff_cache build dist VERSION
