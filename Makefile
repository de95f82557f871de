# Two commands set everything up on a fresh machine: `make drill` and `make test`.
# Both work in a virtual environment of their own inside this checkout; no root is needed.

SHELL := /bin/sh
VENV := .venv
BIN := $(VENV)/bin
DRILL := $(VENV)/.drill
READY := $(VENV)/.ready
JOBS ?= 2
PYTEST_ARGS ?=

.PHONY: help drill test test-all test-rest announce lint types contracts packages suites
.PHONY: bench simulate readiness nights permissions pdf dist offline share pages docs locks versions clean

help:
	@echo "make drill      destroy, recover and protect an embedded lab; evidence in build/drill"
	@echo "make test       lint, types, import contracts and the quick tests; needs only Python"
	@echo "make test-all   that and all other tests; installs browser, servers and azure-cli"
	@echo "make test-rest  only the tests that 'make test' leaves out"
	@echo "make lint, make types, make contracts   one check of 'make test'"
	@echo "make share      regenerate the manual page and the completions after changing a command"
	@echo "make pages      regenerate commands, error codes, permissions and settings in docs/"
	@echo "make docs       build the manual as a site with search, in build/site"
	@echo "make pdf        install WeasyPrint, for reports as PDF"
	@echo "make dist       wheel, sdist, SBOM and the offline folder in dist/ (WHEELS=no: without it)"
	@echo "make locks      pin the packages again (UPGRADE=1: their newest releases)"
	@echo "make versions   a drill with the lowest and one with the newest packages that are allowed"
	@echo "make clean      remove the virtual environment, build/, dist/ and caches"
	@echo
	@echo "Long checks and measurements (CONTRIBUTING.md):"
	@echo "make bench      speed against its goals (BENCH=\"journal lab\": only these sections)"
	@echo "make simulate   recoveries by seed in a simulated world (SEEDS=100000)"
	@echo "make estates    generated incidents, from init to the days after (ESTATES=50 FIRST=0)"
	@echo "make situations, drills, readiness, nights       runbooks in the lab"
	@echo "make permissions   take away each permission that a run uses: the plan must name it"
	@echo "make failed-reads  fail each kind of read of init, check and recover: unknown is not no"
	@echo "make terraform  after a recovery and its instructions, OpenTofu must plan no harm"
	@echo "make offline    install from the offline folder and hold a ceremony, without a network"
	@echo "make windows    a custodian and an approver take part in a rebuild under Wine"
	@echo "make reseeding  kills and failovers while a group is reseeded: only lost copies are dropped"
	@echo "make faults, faults-pairs, faults-suite, rehearsals, kills, race   kills and lost responses"
	@echo "make journal-disk, journal-mutations, ceremony-mutations, fuzz     damaged disks and input"
	@echo "make mutants    plant known bugs and check that the tests find them"
	@echo "make large, tenant, quickest, fleet, fleet-sizes, what-if          size and recovery time"
	@echo "make drill-load the drill on an idle and on a busy machine: its simulated times must agree"
	@echo "make fleet-outages    a fleet without its webhook for 20 minutes, and without its broker"

# Test tools are for the other targets: a drill must not need what it does not use.
# It is made again where the checkout was moved or copied, or an installation broke off.
ifneq ($(shell [ -x $(VENV)/bin/python ] && cat $(VENV)/.complete 2>/dev/null),$(CURDIR))
$(DRILL): again
endif
.PHONY: again

$(DRILL): requirements.lock .ci/build.lock .ci/pdf.lock pyproject.toml
	@sh .ci/environment $(VENV) "$(CURDIR)"
	@touch $@

$(READY): $(DRILL) .ci/test.lock
	@rm -f $(VENV)/.complete
	@sh .ci/install $(BIN)/python .ci/test.lock
	@$(BIN)/python -m pip check
	@echo "$(CURDIR)" > $(VENV)/.complete
	@touch $@

drill: $(DRILL)
	@[ ! -e build/drill ] || { old=build/drill-$$(date +%Y%m%dT%H%M%S); \
		mv build/drill $$old && echo "The evidence of the last drill is in $$old now."; }
	@$(BIN)/drengine drill --out build/drill $(DRILL_ARGS)

test: lint types contracts
	@echo "== quick tests"
	@sh .ci/suites $(BIN) quick $(JOBS) $(PYTEST_ARGS)

test-all: announce test test-rest

test-rest: packages
	@echo "== slow tests, and tests that need tools"
	@sh .ci/suites $(BIN) rest $(JOBS) $(PYTEST_ARGS)

# The goals of test-all must run in their order, also under `make -j`.
.NOTPARALLEL:

# Outside a clone ruff reads no .gitignore.
NO_BUILD := --config 'extend-exclude = ["build"]'
lint: $(READY)
	@echo "== lint"
	@$(BIN)/ruff check --quiet $(NO_BUILD) .
	@$(BIN)/ruff format --quiet --check $(NO_BUILD) .

types: $(READY)
	@echo "== types"
	@$(BIN)/mypy --no-error-summary

contracts: $(READY)
	@echo "== import contracts"
	@$(BIN)/lint-imports --no-logo 2>/dev/null || $(BIN)/lint-imports

announce:
	@sh .ci/packages --list
	@sh .ci/actionlint --list
	@sh .ci/conformance --list

packages: announce $(READY)
	@sh .ci/packages
	@sh .ci/actionlint
	@sh .ci/conformance

suites: packages
	@echo "== all tests"
	@sh .ci/suites $(BIN) all $(JOBS) $(PYTEST_ARGS)

bench: $(READY)
	@PYTHONPATH=tests $(BIN)/python tests/benchmarks/bench.py $(BENCH)

readiness: $(READY)
	@EVERY_DAY=1 $(BIN)/pytest -q -n 0 tests/lab/cli/test_cli_readiness.py

nights: $(READY)
	@EVERY_NIGHT=1 $(BIN)/pytest -q -n 0 tests/lab/cli/test_cli_standby_nights.py

permissions: $(READY)
	@EVERY_PERMISSION=1 $(BIN)/pytest -q -n 0 tests/lab/test_one_permission_less.py

.PHONY: reseeding
reseeding: $(READY)
	@cd tests && ../$(BIN)/python -m campaigns.reseeding

FIRST ?= 0
simulate: $(READY)
	@cd tests && ../$(BIN)/python -m campaigns.simulation --seeds $(or $(SEEDS),100000) --first $(FIRST) --jobs $(JOBS)

pdf: $(DRILL)
	@sh .ci/install $(BIN)/python .ci/pdf.lock

RELEASE := $(VENV)/.release
$(RELEASE): $(READY) .ci/release.lock
	@sh .ci/install $(BIN)/python .ci/release.lock
	@touch $@

dist: $(RELEASE)
	@sh .ci/dist $(BIN)

offline: dist
	@cd tests && ../$(BIN)/python -m campaigns.offline ../dist/drengine-offline $(PYTHONS)

share: $(READY)
	@$(BIN)/python .ci/share.py share

pages: $(READY)
	@$(BIN)/python .ci/pages.py docs

docs: $(DRILL)
	@sh .ci/site $(BIN)/python

locks: $(RELEASE)
	@sh .ci/lock $(BIN)/uv

versions: $(RELEASE)
	@sh .ci/versions $(BIN)/uv

-include .ci/targets/reliability.mk .ci/targets/lab.mk .ci/targets/fleet.mk .ci/targets/estates.mk
-include .ci/targets/terraform.mk
-include .ci/targets/windows.mk

clean:
	rm -rf $(VENV) .ruff_cache .mypy_cache .import_linter_cache .hypothesis build dist
