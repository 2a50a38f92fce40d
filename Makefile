# `make run` starts a local cluster and `make test` tests the code. Every target does its own set-up.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

PYTHON ?=
VENV := .venv
BIN := $(VENV)/bin
TOOLS := $(CURDIR)/var/tools/bin
export PATH := $(CURDIR)/$(BIN):$(TOOLS):$(PATH)

NODES ?= 4
DRIVES ?= 4
BASE_PORT ?= 9000
PYTEST_ARGS ?=
STAGE :=
# The test scripts read these from their environment, and have the defaults.
AREA ?=
CASES ?=
RESUME ?=
RESULTS ?=
BENCH_ARGS ?=
BUDGET ?= 60s
SEED ?=
SIZE ?= default
FUZZ_ARGS ?=

.PHONY: help
help: ## Show this list
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | awk -F ':.*## ' '{printf "  make %-13s %s\n", $$1, $$2}'

.PHONY: setup
setup: ## Create .venv, or update it if the dependencies changed
	@PYTHON="$(PYTHON)" scripts/setup.sh

.PHONY: lock
lock: setup ## Upgrade all dependencies and pin them in constraints.txt
	@mkdir -p var
	$(BIN)/pip install --quiet --disable-pip-version-check --upgrade --upgrade-strategy eager --editable '.[dev]'
	@{ head -1 constraints.txt; $(BIN)/pip freeze --exclude-editable; } >var/constraints.txt
	@mv var/constraints.txt constraints.txt

.PHONY: run
run: setup ## Start a local cluster of four nodes under var/, until Ctrl-C
	@exec $(BIN)/holdfast dev --nodes $(NODES) --drives $(DRIVES) --base-port $(BASE_PORT) --dir var/cluster

.PHONY: test
test: setup ## Run lint, type checks and the core tests; needs only Python and a C compiler
	@scripts/test.sh $(PYTEST_ARGS)

.PHONY: test-system
test-system: setup test-setup ## Run the rest of CI, or STAGE=faults, containers, operations, clusters, interop or simulation
	@scripts/test-system.sh $(STAGE)

.PHONY: test-full
test-full: export PYTEST_ADDOPTS += --hypothesis-profile=explore
test-full: setup test-setup ## Run or resume all but the soak tests; takes AREA, STAGE, CASES, RESUME and RESULTS
	@$(if $(PYTEST_ARGS),$(BIN)/pytest $(PYTEST_ARGS),scripts/test-full.sh $(STAGE))

.PHONY: test-soak
test-soak: setup test-setup ## Run hours of load and random faults; takes STAGE
	@CASES=soak scripts/test-system.sh $(STAGE)

.PHONY: test-setup
test-setup: setup
	@scripts/test-setup.sh

.PHONY: sim
sim: setup ## Simulate faults with new seeds for BUDGET=60s, or repeat SEED=n
	$(BIN)/python -m tests.sim $(if $(SEED),--seed $(SEED),--budget $(BUDGET))

.PHONY: fuzz
fuzz: setup ## Fuzz each parser for 3 minutes, or as in FUZZ_ARGS="forms --seconds 20"
	@$(BIN)/python -c 'import atheris' 2>/dev/null || \
	  $(BIN)/pip install --quiet --disable-pip-version-check --constraint constraints.txt --editable '.[fuzz]'
	$(BIN)/python -m tests.fuzz $(FUZZ_ARGS)

.PHONY: lint
lint: setup ## Check style, types and import rules
	$(BIN)/ruff check .
	$(BIN)/ruff check --preview --select RUF027 . # a string with placeholders that lacks its f prefix
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports

.PHONY: rules
rules: setup
	@scripts/check-rules.sh

.PHONY: format
format: setup ## Format the code
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

.PHONY: docs
docs: setup ## Regenerate the manual's reference pages from the code
	@$(BIN)/python -m scripts.docs.generate

.PHONY: site
site: setup ## Build the manual into a searchable site in var/site, and check its links
	@$(BIN)/python -m scripts.docs.build_site

.PHONY: surface
surface: setup ## For a release: record new public names and peer messages in tests/golden
	@$(BIN)/python -m tests.surface --write
	@$(BIN)/python -m tests.wire_messages > tests/golden/wire.json

.PHONY: bench
bench: setup test-setup ## Compare with MinIO, Garage and SeaweedFS (needs root); options in BENCH_ARGS
	$(BIN)/python -m bench.compare $(BENCH_ARGS)

.PHONY: bench-scale
bench-scale: setup ## Measure costs at a size and at ten times that size; SIZE=small, default or full
	$(BIN)/python -m bench.scale --size $(SIZE) --json bench-results/scale.json

.PHONY: bench-busy
bench-busy: setup test-setup ## Compare with MinIO on throttled and frozen drives (needs root)
	$(BIN)/python -m bench.busy_drives --json bench-results/busy-drives.json

.PHONY: bench-guard
bench-guard: setup ## Measure the overhead of timeouts and circuit breakers
	$(BIN)/python -m bench.guard

.PHONY: resilience
resilience: setup test-setup ## Run every chaos scenario in the power-off laboratory (needs root)
	$(BIN)/holdfast chaos run all --against lab --out test-results/resilience

.PHONY: proto
proto: setup ## Generate node/cluster/rpc/wire from proto/
	@scripts/proto.sh

.PHONY: up
up: ## Start four nodes and Prometheus with docker compose (creates .env once)
	@scripts/compose-up.sh

.PHONY: packages
packages: setup ## Build a .deb and an .rpm with Python and the systemd unit, in dist/
	@scripts/packages.sh

.PHONY: clean
clean: ## Remove .venv, caches and build results, but not the data in var/cluster
	rm -rf $(VENV) build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
