# Two commands matter: `make run` starts a cluster on this machine, `make test` proves that it works.
# Both do all their own set-up.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
TOOLS := $(CURDIR)/var/tools/bin
export PATH := $(CURDIR)/$(BIN):$(TOOLS):$(PATH)

NODES ?= 4
DRIVES ?= 4
BASE_PORT ?= 9000
PYTEST_ARGS ?=
BUDGET ?= 60s
SEED ?=

.PHONY: help
help: ## Show this list
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | awk -F ':.*## ' '{printf "  make %-12s %s\n", $$1, $$2}'

.PHONY: setup
setup: ## Prepare .venv (again only when its packages changed)
	@PYTHON="$(PYTHON)" scripts/setup.sh

.PHONY: lock
lock: setup ## Take the newest versions of all packages, and write them to constraints.txt
	@mkdir -p var
	$(BIN)/pip install --quiet --disable-pip-version-check --upgrade --upgrade-strategy eager --editable '.[dev]'
	@{ head -1 constraints.txt; $(BIN)/pip freeze --exclude-editable; } >var/constraints.txt
	@mv var/constraints.txt constraints.txt

.PHONY: run
run: setup ## Start a local cluster of four nodes under var/, until Ctrl-C
	@exec $(BIN)/holdfast dev --nodes $(NODES) --drives $(DRIVES) --base-port $(BASE_PORT) --dir var/cluster

.PHONY: test
test: setup test-setup lint rules ## Run every check and test (what CI runs)
	@scripts/test.sh $(PYTEST_ARGS)

.PHONY: test-full
test-full: setup test-setup lint rules ## The same with the long runs
	$(BIN)/pytest $(PYTEST_ARGS)

.PHONY: test-setup
test-setup:
	@scripts/test-setup.sh

.PHONY: sim
sim: setup ## Simulate power-offs and more: BUDGET=60s of fresh seeds, or SEED=n once more
	$(BIN)/python -m tests.sim $(if $(SEED),--seed $(SEED),--budget $(BUDGET))

.PHONY: lint
lint: setup ## Check style, types and import rules
	$(BIN)/ruff check .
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
docs: setup ## Write docs/S3_COMPATIBILITY.md and docs/IAM_COMPATIBILITY.md from the tables of operations
	@$(BIN)/python -m node.s3.operations.compatibility >docs/S3_COMPATIBILITY.md
	@$(BIN)/python -m node.iam_api.compatibility >docs/IAM_COMPATIBILITY.md

.PHONY: surface
surface: setup ## For a release: add what is new to tests/golden/surface.txt, which later ones keep
	@$(BIN)/python -m tests.surface --write

.PHONY: bench
bench: setup ## Measure, print, and keep the figures in bench-results/
	$(BIN)/python -m bench.run

.PHONY: bench-guard
bench-guard: setup ## Measure what protection costs: guards on and off in turns
	$(BIN)/python -m bench.guard

.PHONY: resilience
resilience: setup test-setup ## Every fault in the power-off laboratory (root): table, report, JSON
	$(BIN)/holdfast chaos run all --against lab --out test-results/resilience

.PHONY: proto
proto: setup ## Generate node/rpc/wire from proto/
	@scripts/proto.sh

.PHONY: up
up: ## Start four nodes and Prometheus with docker compose (creates .env once)
	@scripts/create-env.sh .env
	docker compose up -d --build

.PHONY: packages
packages: setup ## Make a .deb and an .rpm with the systemd unit, in dist/
	@scripts/packages.sh

.PHONY: clean
clean: ## Remove .venv, caches and build results; data under var/cluster stays
	rm -rf $(VENV) build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
