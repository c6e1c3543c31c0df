# The one entrance. Each target makes the virtual environment it needs; nothing but python3 is assumed.
PYTHON ?= python3
VENV   := .venv
BIN    := $(VENV)/bin
PACKAGE := $(VENV)/.package
READY  := $(VENV)/.ready
INSTALL := python -m pip install --quiet --disable-pip-version-check
PINS   := constraints.txt
RENEW ?= --upgrade
# One more than there are processors, because some tests wait for real time to pass. Long tests wait more.
WORKERS = $(shell expr $$(getconf _NPROCESSORS_ONLN) + 1)
long nightly: WORKERS = $(shell expr $$(getconf _NPROCESSORS_ONLN) \* 2)
SEEDS ?= 1..100
SECONDS ?= 600
REAL_WORKLOADS ?= registry singletons handoff groups messages store
GRACE_WORKLOADS ?= registry singletons
NETWORKS ?= proxy netns
REAL = $(BIN)/quorate jepsen run --seed $(or $(SEED),1)
# CI stops at the first failure, because pytest names it only at the end, which a time limit may cut off.
TESTS = $(BIN)/python -m pytest -q -p tests.durations -n $(WORKERS) --dist worksteal --ignore tests/static $(if $(CI),--exitfirst)
# Tests start many processes. Without bytecode files, each of them would compile the library again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help demo test long nightly fast lint lowest pins docs bench large evidence restate sim explore jepsen jepsen-ci fuzz etcd restores soak planted mutants format clean
help:            ## what there is
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/\t/' | expand -t 12

# The package alone, for the demo.
$(PACKAGE): pyproject.toml Makefile
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15))' || \
	  { echo "quorate needs Python 3.15 or newer; try: make PYTHON=python3.15"; exit 1; }
	@test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	@echo "installing quorate into $(VENV) (once)"
	@$(BIN)/$(INSTALL) --editable .
	@# Type checkers and editors do not run the import hook of an editable install. They follow a path file.
	@echo '$(CURDIR)' > "$$($(BIN)/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')/quorate-source.pth"
	@touch $@

# What tests and linters need besides, in their pinned versions.
$(READY): $(PACKAGE) $(PINS)
	@echo "installing the tools for development into $(VENV) (once)"
	@$(BIN)/$(INSTALL) --constraint $(PINS) pip
	@$(BIN)/$(INSTALL) --constraint $(PINS) --editable . --group dev
	@touch $@

demo: $(PACKAGE) ## three nodes, a kill, a partition, a heal; about a minute, after the install
	@$(BIN)/quorate demo

test: $(READY)   ## the tests, in some minutes
	@$(TESTS) -m 'not long'

long: $(READY)   ## the tests that are long and seldom fail; CI runs them too
	@$(TESTS) -m 'long and not alone and not nightly' --timeout 400
	@$(TESTS) -m alone -n 0 $$(grep -rl --include='*.py' mark.alone tests)

nightly: $(READY) ## what is too slow for CI: each benchmark at a tiny size, and more variants of long tests
	@$(TESTS) -m nightly --timeout 400

fast: $(READY)   ## the tests without the slow ones
	@$(TESTS) -m 'not slow and not long'

lint: $(READY)   ## ruff, mypy strict, pyright, import-linter, tests/static/, and the files in deploy/
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .
	@$(BIN)/mypy --platform linux
	@$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin
	@$(BIN)/pyright --pythonpath $(BIN)/python
	@$(BIN)/lint-imports --no-cache
	@$(BIN)/python -m pytest -q tests/static
	@$(BIN)/hadolint deploy/Dockerfile
	@$(BIN)/kubernetes-validate --quiet --strict deploy/kubernetes/*.yaml
	@$(BIN)/check-jsonschema --builtin-schema vendor.compose-spec deploy/compose.yaml

lowest: $(READY) ## the package on the lowest versions that pyproject.toml allows, in a minute
	@$(BIN)/python .ci/lowest.py

pins:            ## renews constraints.txt, for all systems; RENEW= keeps the versions that still fit
	@$(PYTHON) -m venv build/pins
	@build/pins/bin/$(INSTALL) --upgrade uv
	@build/pins/bin/uv pip compile --quiet pyproject.toml --group dev --group docs --universal --python-version 3.15 \
	  --no-python-downloads --no-annotate --custom-compile-command 'make pins' --output-file $(PINS) $(RENEW)

docs: $(READY)   ## the documentation site, in build/site
	@$(BIN)/$(INSTALL) --constraint $(PINS) --group docs
	@$(BIN)/python -m website

bench: $(READY)  ## most figures beside their peers and targets, in about 25 minutes; ROWS="durable call" for some
	@$(BIN)/python -m benchmarks $(ROWS)

large: $(READY)  ## the figures on size and load: a million entities, 30 classes, 30,000 singletons, overload, reminders; run it on an idle machine
	@$(BIN)/python -m benchmarks million classes singletons overload reminders trips many-entities

evidence: $(READY) ## measures the rows of docs/evidence.md, and writes them there and in the README; run it on an idle machine; ROWS="lock transfers" for some
	@$(BIN)/python -m benchmarks --evidence $(ROWS)

# Without npm's scripts, because one of them reports the installation. Never run the server by hand: see benchmarks/peers/restate_server.py.
restate: $(READY) ## installs Restate, an optional peer of the benchmarks, into .venv/restate; needs npm
	@$(BIN)/$(INSTALL) --upgrade --target $(VENV)/restate/python 'restate-sdk[serve]==1.5.5' httptools
	@npm install --prefix $(VENV)/restate --ignore-scripts --no-audit --no-fund --no-update-notifier @restatedev/restate-server@1.8.1
	@chmod +x $(VENV)/restate/node_modules/@restatedev/restate-server-linux-*/bin/restate-server

sim: $(READY)    ## a campaign: all workloads under all faults, which must reach every recovery branch; SEEDS=1..1000 for more, WORKLOADS="jobs store" for some
	@$(BIN)/python -m tests.campaign --seeds $(SEEDS) --workloads $(WORKLOADS) --shrink
	@$(BIN)/python -m tests.consensus.raft.sweep
	@$(BIN)/python -m tests.consensus.engines.raft.chaos --seeds 400

explore: $(READY) ## every order of events in the pure machines, up to a large bound
	@$(BIN)/python -m tests.explore

jepsen: $(READY) ## for every night: real processes under all faults, on both networks, and the controls; 90 minutes
	@failed=0; for workload in $(REAL_WORKLOADS); do for network in $(NETWORKS); do \
	  $(REAL) --workload $$workload --network $$network --time 300 --each-kind --report build/jepsen/$$workload-$$network || failed=1; \
	done; done; \
	$(REAL) --workload store --spares 2 --faults voter,kill,partition --each-kind --report build/jepsen/voters || failed=1; \
	for workload in $(GRACE_WORKLOADS); do \
	  $(REAL) --workload $$workload --grace-s 5 --time 120 --faults partition,pause-all,pause-one,kill-one --report build/jepsen/$$workload-grace || failed=1; \
	  $(REAL) --workload $$workload --grace-s 8 --time 120 --store postgresql --lossless-store --faults database,pause-one \
	    --report build/jepsen/$$workload-grace-postgresql || failed=1; \
	done; \
	$(BIN)/python -m tests.jepsen_like.real.controls || failed=1; exit $$failed

jepsen-ci: $(READY) ## real processes under faults, in five minutes
	@$(REAL) --workload store --nodes 3 --time 90 --report build/jepsen/ci-store
	@$(REAL) --workload handoff --nodes 3 --time 60 --faults kill,pause,restart,partition --report build/jepsen/ci-handoff
	@$(REAL) --workload registry --nodes 3 --time 60 --faults kill,pause,partition,link --network proxy --report build/jepsen/ci-registry

fuzz: $(READY)   ## hostile bytes against a node, for ten minutes; SECONDS=3600 for more, SEED=n to replay
	@$(BIN)/python -m tests.fuzz --seconds $(SECONDS) $(if $(SEED),--seed $(SEED))

etcd: $(READY)   ## a campaign on a real etcd: nodes are cut off, and its members fail for 20 minutes, and for 10 with a grace
	@$(BIN)/python -m tests.consensus.engines.etcd.cuts
	@$(BIN)/python -m tests.consensus.engines.etcd.trouble --minutes 20
	@$(BIN)/python -m tests.consensus.engines.etcd.trouble --minutes 10 --grace 15

restores: $(READY) ## a campaign on a real PostgreSQL: `bank` keeps its sum through restores and lossy failovers, with and without `states`; and a grace outlasts restarts
	@$(BIN)/python -m tests.troubles.restores --seed $(or $(SEED),1)
	@$(BIN)/python -m tests.troubles.outages

soak: $(READY)   ## an hour of new keys, clients and restarts on a real PostgreSQL: memory stays flat, or this fails; MINUTES=180 for more
	@$(BIN)/python -m benchmarks.soak --rounds $(or $(MINUTES),60)

planted: $(READY) ## bugs planted in the library and in small applications, one by one: the simulation finds each, or this fails
	@$(BIN)/python -m tests.planted --write
	@$(BIN)/python -m pytest -q tests/planted/test_guard.py
	@$(BIN)/python -m tests.planted.mistakes
	@$(BIN)/python -m tests.planted.deploys

mutants: $(READY) ## deliberate bugs in Raft, links, processes and the registry, one by one; the tests catch each, or this fails
	@$(BIN)/python -m tests.mutants

format: $(READY)
	@$(BIN)/ruff check --fix --quiet .
	@$(BIN)/ruff format .

clean:
	rm -rf $(VENV) build dist *.egg-info
