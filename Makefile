# On a clean clone, `make up` starts a node and `make test` builds and tests.
SHELL := /bin/bash
# Prefer the distribution's optimized Python. Builds from version managers can take twice as long to run.
PYTHON ?= $(shell /usr/bin/python3 -c 'import sys, ensurepip, venv; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && echo /usr/bin/python3 || echo python3)
VENV := .venv
CYCLES ?= 3
# `make faults` and `make oracle` run this percentage of each step, and the seed draws it.
SHARE ?= 5
SAMPLE_SEED ?= 1
STEP_VARIABLES = CYCLES=$(CYCLES) SHARE=$(SHARE) SAMPLE_SEED=$(SAMPLE_SEED) FIRST_SEED=$$((($(SAMPLE_SEED) - 1) * 10000))
# The only release that upgrades to this build node by node. tests/operations/previous_release.py reads this line.
PREVIOUS_RELEASE := 29139d09abdeb0f88bc79ece8f3281a2222a7652
# Not SECONDS, which bash reserves for its own timer.
FUZZ_SECONDS ?= 300
SIMULATE_SECONDS ?= 300
SEED ?= 1
# How the engine is compiled (engine/Cargo.toml): `dev`, `checked` with assertions and overflow checks, or `release`, which is
# for what is shipped or measured.
PROFILE := dev
ifneq ($(filter wheel bench performance,$(MAKECMDGOALS)),)
PROFILE := release
else ifneq ($(filter test-all faults oracle simulate fuzz,$(MAKECMDGOALS)),)
PROFILE := checked
endif
$(if $(filter dev checked release,$(PROFILE)),,$(error PROFILE must be dev, checked or release, and is '$(PROFILE)'))
PROFILE_FLAGS := --profile $(if $(filter checked,$(PROFILE)),dev --config '$(CURDIR)/engine/checked.toml',$(PROFILE))
# What is shipped has no simulator.
PROFILE_FLAGS += $(if $(filter release,$(PROFILE)),,--features simulator)
SYSTEM := $(shell uname -s)
BIN := $(VENV)/bin
RUST_MIN := $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' engine/Cargo.toml)
PYTHON_SOURCES := $(shell find services -name '*.py')
RUST_SOURCES := $(shell find engine -path engine/target -prune -o \( -name '*.rs' -o -name '*.toml' \) -print) engine/Cargo.lock

.PHONY: FORCE engine-simulators server up cluster wheel build stages test test-all test-docker test-pythons oracle faults simulate fuzz lint docs docs-serve nats tools bench performance lock clean help check-prerequisites check-lint-prerequisites check-test-prerequisites

help: ## List the targets
	@grep -hE '^[a-z-]+:.*?## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/'

check-prerequisites:
	@test $(SYSTEM) = Linux || { echo "natsfleet runs only on Linux, and this is $(SYSTEM). Run it in a container:"; echo '  docker run -p 127.0.0.1:4222:4222 -p 127.0.0.1:8222:8222 "$$(docker build -q -f deploy/Dockerfile .)" -js -m 8222'; exit 1; }
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || { echo "natsfleet needs Python 3.11 or newer as '$(PYTHON)'. Debian/Ubuntu: apt-get install python3 python3-venv"; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { echo "natsfleet needs Python's venv module. Debian/Ubuntu: apt-get install python3-venv"; exit 1; }
	@command -v cc >/dev/null || { echo "natsfleet needs a C compiler. Debian/Ubuntu: apt-get install build-essential"; exit 1; }
	@command -v cargo >/dev/null || { echo "natsfleet needs Rust's cargo. Install Rust with rustup (the toolchain named 'stable'), or on Debian/Ubuntu: apt-get install cargo"; exit 1; }
	@found=$$(cargo --version | cut -d' ' -f2); printf '%s\n' $(RUST_MIN) "$$found" | sort --check=quiet --version-sort || { echo "natsfleet needs Rust $(RUST_MIN) or newer, and cargo is $$found. Run: rustup update stable"; exit 1; }

check-test-prerequisites: check-lint-prerequisites
	@test -x .tools/bin/prometheus-nats-exporter || command -v go >/dev/null || { echo "the tests need Go to build the NATS tools. Install it from https://go.dev/dl, or on Debian/Ubuntu: apt-get install golang"; exit 1; }

check-lint-prerequisites: check-prerequisites
	@cargo fmt --version >/dev/null 2>&1 && cargo clippy --version >/dev/null 2>&1 || { echo "the tests need rustfmt and clippy: rustup component add rustfmt clippy, or on Debian/Ubuntu: apt-get install rustfmt rust-clippy"; exit 1; }

$(VENV)/.builder: requirements.lock | check-prerequisites
	@echo "Installing the build tools into $(VENV)."
	@test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check -c requirements.lock maturin
	@touch $@

$(VENV)/.runtime: requirements.lock pyproject.toml $(VENV)/.builder
	$(BIN)/python -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["project"]["dependencies"], sep="\n")' >$@.txt
	$(BIN)/python -m pip install --quiet --disable-pip-version-check -c requirements.lock -r $@.txt
	@touch $@

# The test tools. Python compiles the few of their modules that are used when it first imports them.
$(VENV)/.deps: $(VENV)/.runtime
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile -r requirements.lock
	@touch $@

$(VENV)/.native: $(VENV)/.builder $(RUST_SOURCES) pyproject.toml $(if $(filter $(PROFILE),$(shell cat $(VENV)/.native 2>/dev/null)),,FORCE)
	@echo "Compiling the Rust engine. The first build takes about 4 to 11 minutes on two cores."
	. $(BIN)/activate && maturin develop $(PROFILE_FLAGS) --skip-install
	@echo $(PROFILE) >$@

FORCE: ;

# The launcher. -IS skips site initialization, which saves 1.5 ms per start and narrows the window for a
# KeyboardInterrupt. Until the server installs its signal handlers, SIGINT exits without a traceback.
# The kernel ends an interpreter's path at the first space, so env starts Python in a clone whose path has one.
INTERPRETER := $(if $(word 2,$(CURDIR)),/usr/bin/env -S "$(CURDIR)/$(BIN)/python",$(CURDIR)/$(BIN)/python)
$(BIN)/natsfleet: $(VENV)/.native $(VENV)/.runtime Makefile
	@printf '#!%s -IS\nimport _signal\n_signal.signal(_signal.SIGINT, _signal.SIG_DFL)\nimport sys\nsys.path[:0] = ["%s"]\nsys.path += ["%s"]\nfrom natsfleet.cli.main import main\n\nsys.exit(main())\n' \
	    '$(INTERPRETER)' '$(CURDIR)' "$$($(BIN)/python -c 'import sysconfig; print(sysconfig.get_path("platlib"))')" >$@
	@chmod +x $@

# Precompile bytecode. Otherwise a process that cannot write .pyc files uses 45 ms more CPU on every start.
$(VENV)/.bytecode: $(VENV)/.runtime $(PYTHON_SOURCES)
	@$(BIN)/python -m compileall -q natsfleet
	@touch $@

# The build stops if the two sides of the engine's interface, or another generated file, no longer agree.
$(VENV)/.generated: $(VENV)/.deps $(RUST_SOURCES) $(wildcard spec/*.py spec/*.toml services/shared/engine/*.py*) pyproject.toml
	@$(BIN)/python spec/generate.py --check-code
	@touch $@

server: $(BIN)/natsfleet $(VENV)/.bytecode ## Build the server into .venv

build: $(VENV)/.generated server ## Build the server, and install what its tests and benchmarks need

up: server ## Build and start one node with JetStream on 127.0.0.1: clients on 4222, monitoring on 8222, the HTTP API on 8280, data in ./data. ARGS="-p 4333" adds flags
	@exec $(BIN)/natsfleet up $(ARGS)

cluster: server ## Build and start the three nodes of docker-compose.yml as plain processes, with data in ./data/cluster
	@exec deploy/cluster/run $(BIN)/natsfleet data/cluster

LICENSE-THIRD-PARTY: deploy/write_notices.py engine/Cargo.lock | check-prerequisites
	MAKEFLAGS= $(PYTHON) deploy/write_notices.py

# Installed as in the image, with only the run-time dependencies.
.tools/installed/.wheel: $(VENV)/.native LICENSE-THIRD-PARTY $(shell find services -type f -not -name '*.pyc' -not -name '*.so')
	@rm -rf dist
	. $(BIN)/activate && maturin build $(PROFILE_FLAGS) --locked --quiet --out dist
	@test -x $(@D)/bin/python || $(PYTHON) -m venv $(@D)
	@$(@D)/bin/python -m pip uninstall --quiet --quiet --yes natsfleet
	@$(@D)/bin/python -m pip install --quiet --disable-pip-version-check --constraint requirements.lock dist/*.whl
	@touch $@

wheel: .tools/installed/.wheel ## Build a wheel into ./dist, and install it for the container tests

# The previous release, which is built from the repository's history for `make faults`.
RELEASE_WHEEL := .tools/releases/$(PREVIOUS_RELEASE)/.wheel
$(RELEASE_WHEEL): | $(VENV)/.builder
	@mkdir -p $(@D)/source
	git archive $(PREVIOUS_RELEASE) | tar --extract --touch --directory $(@D)/source
	. $(BIN)/activate && cd $(@D)/source && CARGO_PROFILE_RELEASE_LTO=off maturin build --release --locked --quiet --out dist
	@$(PYTHON) -m venv $(@D)
	@$(@D)/bin/python -m pip install --quiet --disable-pip-version-check --constraint $(@D)/source/requirements.lock $(@D)/source/dist/*.whl
	@rm -rf $(@D)/source/engine/target
	@touch $@

# The OpenTelemetry Collector, for `make faults`.
.tools/bin/otelcol: $(wildcard tests/interop/collector/*)
	@mkdir -p .tools/collector $(@D) && cp $^ .tools/collector
	cd .tools/collector && go build -mod=mod -gcflags='all=-N -l' -o ../bin/otelcol .

test: stages ## Build, then run the checks and the quick tests. Needs no root, Go or browser
	@:

test-all: stages ## Build, then run the tests that `make test` leaves out. Needs root
	@:

# `make test test-all` builds once, and runs the tests of both in one queue.
STAGES := $(if $(filter test,$(MAKECMDGOALS)),quick) $(if $(filter test-all,$(MAKECMDGOALS)),rest)
stages: $(if $(filter rest,$(STAGES)),check-test-prerequisites,check-lint-prerequisites)
	@$(MAKE) --no-print-directory --jobs=2 build $(if $(filter rest,$(STAGES)),tools wheel) PROFILE=$(PROFILE)
	.ci/stages $(STAGES)

test-docker: build tools wheel ## Run the container tests on this host's Docker engine instead of the stand-in. Needs root, and ports 4222 to 8225 free
	$(BIN)/python -m pytest -q --docker -o faulthandler_timeout=0 $(addprefix tests/operations/test_,$(addsuffix .py,image compose compose_upgrade compose_changes production helm memory_limit))

test-pythons: build tools wheel ## Test the wheel with the interpreters in PYTHONS, the first also with the lowest dependencies
	$(BIN)/python -m tests.operations.other_pythons $(or $(PYTHONS),$(PYTHON))

# The engine's simulators, with the flags of the stage `simulation`, so that its build is reused.
engine-simulators: build
	. $(BIN)/activate && cargo build --locked --quiet --manifest-path engine/Cargo.toml --config engine/checked.toml --package natsfleet-py --package natsfleet-sim --bin natsfleet-sim-raft

check-steps-of-%: check-prerequisites
	@test "$(SHARE)" -ge 1 -a "$(SHARE)" -le 100 2>/dev/null || { echo "SHARE must be a percentage from 1 to 100, and is '$(SHARE)'." >&2; exit 2; }
	@$(PYTHON) .ci/run_steps.py .ci/$*.toml --list $(STEPS) >/dev/null

oracle: check-steps-of-oracle check-test-prerequisites build tools wheel ## Check the tests' expectations against nats-server, and run generated JetStream sequences, cluster operations, topologies, events and migrations with it. Runs a sample; SHARE=100 runs everything
	@$(STEP_VARIABLES) exec $(BIN)/python .ci/run_steps.py .ci/oracle.toml $(if $(FRESH),--fresh) $(STEPS)

faults: check-steps-of-faults check-test-prerequisites build tools wheel engine-simulators $(RELEASE_WHEEL) .tools/bin/otelcol ## Check the JetStream guarantees (J1 to J17) under injected faults. Runs a sample; SHARE=100 runs everything, which takes hours
	@$(STEP_VARIABLES) exec $(BIN)/python .ci/run_steps.py .ci/faults.toml $(if $(FRESH),--fresh) $(STEPS)

simulate: build ## Run whole clusters on a virtual clock, under faults. SIMULATE_SECONDS=300 is the time, and SEED=1 the first seed
	@exec $(BIN)/python -m tests.simulator --seed $(SEED) --seconds $(SIMULATE_SECONDS) --jobs $$(nproc)

fuzz: check-test-prerequisites build ## Fuzz the Python parsers, a running node and the engine. FUZZ_SECONDS=300 is the time per target
	$(BIN)/python -m tests.fuzz --seconds $(FUZZ_SECONDS)
	PATH="$(CURDIR)/$(BIN):$$PATH" $(BIN)/python -m tests.fuzz.live --seconds $(FUZZ_SECONDS)
	engine/fuzz/run $(FUZZ_SECONDS)

lint: check-lint-prerequisites build ## Check formatting, lints, import contracts and repository rules
	.ci/stages lint clippy

docs: $(VENV)/.deps ## Build the manual into ./site
	$(BIN)/python -m mkdocs build --strict

docs-serve: $(VENV)/.deps ## Serve the manual with its search on 127.0.0.1:8000, and rebuild it after each change
	@exec $(BIN)/python -m mkdocs serve

nats: ## Build only the nats CLI, into .tools/bin. Needs Go
	tests/interop/install nats

tools: $(VENV)/.deps ## Install the pinned third-party tools that the tests use
	tests/interop/install

bench: build ## Run all benchmarks against natsfleet and nats-server
	bench/compare

performance: build tools wheel ## Measure the figures of docs/performance.md, and rewrite its tables and chart. Takes over an hour; needs root and libfuse3-dev
	PATH="$(CURDIR)/$(BIN):$$PATH" $(BIN)/python -m bench.report

lock: ## Refresh requirements.lock from what is installed in .venv
	(echo '# Pinned run-time and test dependencies. Regenerate with: make lock'; $(BIN)/python -m pip freeze --exclude-editable) > requirements.lock

clean: ## Remove .venv and the Rust build output
	rm -rf $(VENV) engine/target
