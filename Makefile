# Targets that need .venv create it first. Nothing outside this folder is changed, except that
# some test-* targets install Debian packages when run as root.
# Needs GNU make 3.81 (macOS) or later. docs/install.md needs no make.

PYTHON ?= python3

VENV  := .venv
BIN   := $(VENV)/bin
READY := $(VENV)/.ready

# The tests start hundreds of programs, and each would compile palclient again without bytecode.
unexport PYTHONDONTWRITEBYTECODE

# Delete a .venv whose Python was upgraded or removed, so that it is created again.
$(shell test ! -e $(READY) || $(BIN)/python -c '' 2>/dev/null || rm -rf $(VENV))

.DEFAULT_GOAL := help
.PHONY: help demo test test-all fast lint quick types fmt bench load compare prove soak pyz
.PHONY: test-lowest test-newest test-pythons test-desktop test-frozen test-hosts test-page
.PHONY: short test-long test-refusals
.PHONY: test-unit test-compat test-engines docs linkcheck release-check lock clean venv venv-demo

define HELP
Usage: make TARGET

Every day; the times are for two cores
  demo                  start three servers, kill the master, check that the seat is kept (10 s)
  test                  run all checks, and the short tests (6 min)
  test-long             run seeded histories, random inputs and long stories (7 min)
  fast                  run the fast tests: those of test, test-long and a few others (15 min)
  test-unit             run only the unit tests, which start no process (1 min)
  lint                  run only the checks: ruff, import-linter, mypy (5 s; at first 1 min)
  fmt                   format the code, and apply the fixes of ruff (1 s)
  clean                 remove .venv and all generated files (5 s)

Build
  bundle                the server as a zip that needs no Python, in dist; ETCD=PATH adds etcd
  pyz                   the redirect tool as one file, for Python 3.11 or later
  docs                  the manual as a site, with a search

Test one part; each target installs the tools that it needs
  test-compat           programs and files of all releases (5 min)
  test-triad            three servers on etcd (15 min)
  test-hosts            three servers on virtual hosts of their own (Linux, root; 5 min)
  test-proxies          checkouts through tinyproxy, nginx and haproxy
  test-restart          running programs against new ones, with real servers and TLS (Linux; 1 min)
  test-page             the console and the page of the fake triad, in Chromium
  test-dialogs          the license dialogs of Tk and Qt, on a virtual screen
  test-desktop          the dialogs, and the example programs with windows
  test-frozen           frozen programs (PyInstaller, cx_Freeze)
  test-engines          process pools, Dask, Ray, gunicorn and Celery (5 min), and Slurm
                        if it is installed (Debian: apt install slurm-wlm munge)
  test-bundle           the zip for Linux
  test-systemd          that zip in an emulated Debian, through a reboot (root; 10 min)

Test for Windows; all but the last two run under Wine
  test-windows          the fast tests
  test-windows-system   only those that touch the operating system
  test-dialogs-windows  the frozen Tk and Qt examples
  test-bundle-windows   the zip for Windows
  test-powershell       the scripts for Intune, in PowerShell 7
  test-refusals         the fast tests, where a closed port refuses after 2 s (Linux, root)

Look for rare faults
  prove                 simulate thousands of failure histories, and test the checkers (25 min)
  prove-triad           only those of palserver on etcd (15 min)
  mutants               plant bugs in the code for seats, loans and keys; list what test misses
  races                 run the fast tests with late threads, to find tests that fail rarely (25 min)
  soak                  run two hundred clients with failing servers, look for leaks (30 min)

Measure
  bench                 run the benchmarks, and print a table
  load                  run users of Locust on a triad while its servers fail (1 min)
  compare               compare the failovers of palserver with Redis and etcd (20 min)

Prepare a release
  test-all              run all checks and all tests
  test-lowest           run the fast tests with the oldest packages that pyproject.toml admits
  test-newest           the same with the newest packages
  test-pythons          the same with the other Pythons of this machine
  linkcheck             check the links of the manual to other sites (needs the internet)
  release-check         build the packages, and try them in new environments
  lock                  update the pinned requirements

PYTHON=python3.13 selects the Python from which .venv is created.
endef

help: export HELP_TEXT = $(HELP)
help:
	@printf '%s\n' "$$HELP_TEXT"

# ------------------------------------------------------------------------------------------- set-up

PIP_INSTALL := pip install --no-input --disable-pip-version-check -qq

venv: $(READY)

REQUIREMENTS := requirements/dev.txt

# pip uses the machine's own settings (mirrors, proxies, certificates). The hashes in the
# requirements define which files are accepted.
$(READY): $(REQUIREMENTS) pyproject.toml
	@command -v $(PYTHON) >/dev/null || \
	    { echo '$(PYTHON) is not on the PATH. Install Python 3.11 or later,' \
	        'or set its path: make PYTHON=/path/to/python3' >&2; exit 1; }
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || \
	    { echo "palclient needs Python 3.11 or later; $(PYTHON) is $$($(PYTHON) -V 2>&1)." \
	        'Select another one: make PYTHON=python3.12' >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || \
	    { echo '$(PYTHON) cannot create virtual environments.' \
	        'On Debian and Ubuntu: apt install python3-venv' >&2; exit 1; }
	@echo "Installing $(REQUIREMENTS) into $(VENV), with $$($(PYTHON) -V 2>&1)."
	@# uv creates environments without pip.
	@$(BIN)/python -c 'import pip' 2>/dev/null || $(PYTHON) -m venv --clear $(VENV)
	@$(BIN)/python -m $(PIP_INSTALL) --require-hashes -r $(REQUIREMENTS)
	@$(BIN)/python -m $(PIP_INSTALL) --no-deps --no-build-isolation --editable .
	@touch $@
	@echo '$(VENV) is ready.'

# ---------------------------------------------------------------------------------------------- run

# The part of .venv that runs palclient. The targets for development add the rest.
venv-demo:
	@$(MAKE) -s --no-print-directory READY=$(READY)-demo REQUIREMENTS=requirements/demo.txt venv

demo: venv-demo
	@$(BIN)/palclient demo

# mypy runs beside the tests.
test: quick
	@$(MAKE) --no-print-directory -j2 types short

# The fast tests are those without the mark "slow". `test` and `test-long` each run a part of them,
# and both leave out the folders that .ci/run tests whole with other targets.
OTHERS   := $(addprefix --ignore=tests/,compat desktop engines page proxies triad)
PARALLEL := $(BIN)/python -m pytest -n auto --dist loadscope --no-loadscope-reorder

fast: $(READY)
	$(PARALLEL) -m 'not slow'

short: $(VENV)/.compiled
	$(PARALLEL) $(OTHERS) -m 'not slow and not long'

test-long: $(VENV)/.compiled
	$(BIN)/python -m pytest -n auto $(OTHERS) -m 'long and not slow'

# Otherwise all workers would compile all tests, at the same time. They report any error.
$(VENV)/.compiled: $(READY)
	@$(BIN)/python -m pytest --collect-only $(OTHERS) >/dev/null 2>&1; touch $@

UNIT_TESTS := $(addprefix tests/,palclient palserver fakeserver property scenarios)

test-unit: $(READY)
	$(BIN)/python -m pytest -n auto -p tests.support.plugins.no_processes -m 'not (slow or long or real)' $(UNIT_TESTS)

test-all: lint docs
	$(BIN)/python -m pytest

# Takes the source of each release from the git history.
test-compat: $(READY) etcd
	$(BIN)/python -m pytest -n 2 --dist loadscope tests/compat

lint: quick types

quick: $(READY)
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/lint-imports

# Prints its output in one piece, since the tests print theirs at the same time.
types: $(READY)
	@said=$$($(BIN)/mypy 2>&1); status=$$?; printf '\nmypy: %s\n' "$$said"; exit $$status
	@said=$$($(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32 2>&1); status=$$?; \
	    printf '\nmypy for Windows: %s\n' "$$said"; exit $$status

fmt: $(READY)
	$(BIN)/ruff check --fix-only
	$(BIN)/ruff format

# Options: PARTS='cold warm' ROUNDS=20. The part baseline-warm compares with BASELINE=4c794396.
# The client is measured in $(VENV)-plain, which has none of the optional packages.
bench: $(READY) $(BASELINE:%=build/baseline-%/.venv/.ready)
	@$(MAKE) -s --no-print-directory VENV=$(VENV)-plain REQUIREMENTS=requirements/demo.txt venv
	@PLAIN_PYTHON='$(abspath $(VENV)-plain)/bin/python' \
	    BASELINE_PYTHON='$(BASELINE:%=$(CURDIR)/build/baseline-%/.venv/bin/python)' \
	    $(BIN)/python -m benchmarks $(ROUNDS:%=--rounds %) $(PARTS)

build/baseline-%/.venv/.ready:
	@git cat-file -e '$*^{commit}' 2>/dev/null || \
	    { echo 'BASELINE must be a commit of this repository, got $*.' >&2; exit 2; }
	@mkdir -p build/baseline-$*
	@git archive $* | tar -x -C build/baseline-$*
	@$(MAKE) --no-print-directory -C build/baseline-$* VENV=.venv venv

# Locust has an environment of its own, because it needs many packages.
# Options: USERS=200 SEATS=100 SECONDS=60
load: $(READY) $(VENV)-load/.ready
	@$(BIN)/python -m benchmarks.swarm \
	    $(USERS:%=--users %) $(SEATS:%=--seats %) $(SECONDS:%=--seconds %)

$(VENV)-load/.ready $(VENV)-mutants/.ready: $(VENV)-%/.ready: requirements/%.txt
	@echo 'Installing $< into $(@D).'
	@$(PYTHON) -m venv --clear $(@D)
	@$(@D)/bin/python -m $(PIP_INSTALL) --require-hashes -r $<
	@touch $@

# Skips Redis unless redis-server and the Python package redis are installed.
# Options: EPISODES=10 ROUNDS=5
compare: $(READY) etcd
	@$(BIN)/python -m benchmarks.compare $(EPISODES:%=--episodes %)
	@$(BIN)/python -m benchmarks.triad $(ROUNDS:%=--rounds %)

# Options of the simulation: SECONDS=60 or HISTORIES=40000, and SEED=7.
# Those two limit the fake triad; TRIAD_HISTORIES=500 limits palserver on etcd (5,000).
# make prints its exit status: "Error 1" is a broken guarantee, "Error 3" a mutation not caught.
# EPISODES=300 adds chaos tests with real processes, and FAILOVERS=50 failovers of each kind.
FAILOVERS ?= 50
CHAOS = $(BIN)/python -m tests.system.chaos --episodes $(EPISODES) --failovers $(FAILOVERS) \
        $(SEED:%=--seed %)

prove: $(READY)
	@# --help checks the numbers before the simulation starts.
	@$(if $(EPISODES),$(CHAOS) --help >/dev/null)
	@$(BIN)/python -m tests.simulation.etcd_triad.prove \
	    $(TRIAD_HISTORIES:%=--histories %) $(SEED:%=--seed %)
	@$(BIN)/python -m tests.simulation.fake_triad.prove \
	    $(SECONDS:%=--seconds %) $(HISTORIES:%=--histories %) $(SEED:%=--seed %)
	@$(if $(EPISODES),$(CHAOS))

.PHONY: prove-triad

# Options: HISTORIES=500 SEED=7
prove-triad: $(READY)
	@$(BIN)/python -m tests.simulation.etcd_triad.prove $(HISTORIES:%=--histories %) $(SEED:%=--seed %)

.PHONY: mutants races

# Option: TESTS=tests/integration/client/test_events.py
races: $(READY)
	$(BIN)/python -m pytest -n auto --dist loadscope -p tests.support.plugins.race_delays --late=tests -m 'not slow' $(TESTS)
	$(BIN)/python -m pytest -n auto --dist loadscope -p tests.support.plugins.race_delays --late=threads -m 'not slow' $(TESTS)

# Options: MUTANTS=40 (for each area) SEED=1 AREAS='loans triad-keys'
mutants: $(READY) $(VENV)-mutants/.ready
	@$(VENV)-mutants/bin/python tools/mutation/run.py \
	    $(MUTANTS:%=--mutants %) $(SEED:%=--seed %) $(AREAS)

# Options: SECONDS=1800 SEED=7
soak: $(READY)
	@$(BIN)/python -m tests.system.chaos.soak $(SECONDS:%=--seconds %) $(SEED:%=--seed %)

.PHONY: bundle test-bundle test-bundle-windows test-systemd

# A program needs the C library that it was built for, or a later one. conda-forge builds its Python
# for an old one, so the zip gets that Python where micromamba can fetch it.
ifeq ($(shell uname -s; command -v micromamba >/dev/null && echo micromamba),Linux micromamba)
BUNDLE        := $(VENV)-bundle-conda
BUNDLE_PYTHON := $(VENV)-bundle-python/bin/python
GLIBC         ?= 2.28

bundle: $(BUNDLE_PYTHON)

$(BUNDLE_PYTHON):
	CONDA_OVERRIDE_GLIBC=2.28 micromamba create -q -y -p '$(abspath $(VENV))-bundle-python' \
	    --override-channels -c conda-forge python=3.13
else
BUNDLE        := $(VENV)-bundle
BUNDLE_PYTHON := $(PYTHON)
endif

# Its environment has no development tools, so none of them can get into the zip.
# Options: ETCD=path/to/etcd GLIBC=2.34
bundle:
	@PYTHONPATH='$(CURDIR)/tools/bundle/old_wheels' $(MAKE) -s --no-print-directory \
	    VENV=$(BUNDLE) PYTHON='$(BUNDLE_PYTHON)' REQUIREMENTS=requirements/bundle.txt venv
	@$(BUNDLE)/bin/python -m tools.bundle $(if $(ETCD),--etcd '$(ETCD)') $(GLIBC:%=--glibc %)

test-bundle: $(READY) bundle
	TEST_BUNDLE=1 $(BIN)/python -m pytest tests/system/packaging/bundle/test_bundle.py

test-bundle-windows:
	@PYTHON='$(PYTHON)' tools/wine.sh setup
	tools/wine.sh python -m tools.bundle
	TEST_BUNDLE=1 tools/wine.sh python -m pytest tests/system/packaging/bundle/test_bundle.py

test-systemd: $(READY) bundle
	@sh tools/make_guest.sh build/guest
	TEST_BUNDLE=1 GUEST='$(CURDIR)/build/guest' $(BIN)/python -m pytest -s tests/system/packaging/bundle/test_systemd.py

PYZ ?= palclient-redirect.pyz

pyz: venv-demo
	@$(BIN)/python tools/pyz.py $(PYZ)
	@echo '$(PYZ) is ready: python3 $(PYZ) --help'

# -------------------------------------------------------------------------------------- maintenance

# One lock file for all operating systems and for Python 3.11 or later. uv ignores the settings of
# pip and reads the public index, so the hashes are those of the published files. Versions change
# only if they must; `make lock UPGRADE=--upgrade` upgrades all of them.
UV      := $(VENV)-lock/bin/uv
RESOLVE := $(UV) pip compile --quiet --universal --python-version 3.11 \
           --generate-hashes --no-header --no-emit-index-url --no-emit-find-links
UPGRADE ?=

lock: $(READY) $(UV)
	$(RESOLVE) $(UPGRADE) --all-extras pyproject.toml requirements/dev.in -o requirements/dev.txt
	$(RESOLVE) $(UPGRADE) requirements/lock.in -o requirements/lock.txt
	$(RESOLVE) $(UPGRADE) requirements/load.in -o requirements/load.txt
	$(RESOLVE) $(UPGRADE) requirements/mutants.in -o requirements/mutants.txt
	$(RESOLVE) $(UPGRADE) --constraints requirements/dev.txt requirements/desktop.in \
	    -o requirements/desktop.txt
	$(RESOLVE) $(UPGRADE) --constraints requirements/dev.txt pyproject.toml requirements/docs.in \
	    -o requirements/docs.txt
	$(RESOLVE) $(UPGRADE) --constraints requirements/dev.txt requirements/release.in \
	    -o requirements/release.txt
	$(RESOLVE) $(UPGRADE) --constraints requirements/dev.txt requirements/page.in \
	    -o requirements/page.txt
	$(RESOLVE) $(UPGRADE) --constraints requirements/dev.txt pyproject.toml \
	    requirements/engines.in -o requirements/engines.txt
	$(RESOLVE) $(UPGRADE) --constraints requirements/dev.txt pyproject.toml requirements/demo.in \
	    -o requirements/demo.txt
	$(RESOLVE) $(UPGRADE) --constraints requirements/dev.txt --extra server --extra cli --extra tls \
	    pyproject.toml requirements/bundle.in -o requirements/bundle.txt
	$(subst --universal,--python-platform x86_64-pc-windows-msvc,$(RESOLVE)) $(UPGRADE) \
	    --all-extras pyproject.toml requirements/wine.in -o requirements/wine.txt
	$(subst --universal,--python-platform x86_64-pc-windows-msvc,$(RESOLVE)) $(UPGRADE) \
	    requirements/wine-qt.in -o requirements/wine-qt.txt
	@echo 'Done. Check the changes, then run make test.'

$(UV): requirements/lock.txt
	@echo 'Creating $(VENV)-lock, which contains only uv.'
	@$(PYTHON) -m venv $(VENV)-lock
	@$(VENV)-lock/bin/python -m $(PIP_INSTALL) --require-hashes -r requirements/lock.txt
	@touch $@

# ----------------------------------------------------------------------------------- other versions

# Each set of versions has an environment of its own, beside .venv.
FAST_WITH = $(MAKE) --no-print-directory fast VENV=$(VENV)

# Development tools are not held down: only the versions in pyproject.toml are promised to users.
test-lowest: $(UV)
	@mkdir -p build
	$(RESOLVE) --upgrade --resolution lowest-direct --all-extras pyproject.toml \
	    -o build/lowest-direct.txt
	$(RESOLVE) --upgrade --constraints build/lowest-direct.txt --all-extras pyproject.toml \
	    requirements/dev.in -o build/lowest.txt
	@$(FAST_WITH)-lowest REQUIREMENTS=build/lowest.txt

test-newest: $(UV)
	@mkdir -p build
	$(RESOLVE) --upgrade --all-extras pyproject.toml requirements/dev.in -o build/newest.txt
	@$(FAST_WITH)-newest REQUIREMENTS=build/newest.txt

# Names on the PATH, or paths: PYTHONS=/path/to/python3.14. What pyenv puts on the PATH fails for
# versions that are not selected, so its folder is searched as well.
PYTHONS    ?= python3.12 python3.13 python3.14
PYENV_ROOT ?= $(HOME)/.pyenv
FIND_PYTHON = found=; \
	for python in $$name $(PYENV_ROOT)/versions/$${name\#python}.*/bin/python3; do \
	    if $$python -c '' 2>/dev/null; then found=$$python; break; fi; \
	done

test-pythons:
	@status=0; for name in $(PYTHONS); do \
	    $(FIND_PYTHON); \
	    if test -z "$$found"; then echo "$$name was not found, and is not tested."; continue; fi; \
	    version=$$($$found -c 'import sys; print("%d.%d" % sys.version_info[:2])'); \
	    $(FAST_WITH)-$$version PYTHON=$$found || status=1; \
	done; exit $$status

# Qt and the tools that freeze programs are large, so they are not in .venv.
DESKTOP := $(VENV)-desktop

$(DESKTOP)/.ready: requirements/dev.txt requirements/desktop.txt pyproject.toml
	@$(MAKE) --no-print-directory VENV=$(DESKTOP) venv
	@$(DESKTOP)/bin/python -m $(PIP_INSTALL) --require-hashes -r requirements/desktop.txt
	@touch $@

.PHONY: desktop-tools test-dialogs test-dialogs-windows

desktop-tools: $(DESKTOP)/.ready
	@PYTHON=$(DESKTOP)/bin/python sh tools/install_desktop.sh

# PICTURES=folder saves a picture of each state.
test-dialogs: desktop-tools
	REQUIRE_DESKTOP=1 $(DESKTOP)/bin/python -m pytest -n 2 tests/system/gui

# In a Wine of its own, since the test changes its screen and restarts it.
test-dialogs-windows: export WINE_HOME = $(CURDIR)/$(VENV)-wine-dialogs
test-dialogs-windows: desktop-tools
	@PYTHON='$(PYTHON)' tools/wine.sh setup qt
	TEST_WINE=1 REQUIRE_DESKTOP=1 $(DESKTOP)/bin/python -m pytest tests/system/packaging/frozen/test_windows.py

test-desktop: test-dialogs
	$(DESKTOP)/bin/python -m pytest tests/project/examples tests/integration/runtime/test_loop_kinds.py
	@$(DESKTOP)/bin/python -m benchmarks.window

test-frozen: desktop-tools
	$(DESKTOP)/bin/python -m pytest tests/system/packaging/frozen

.PHONY: etcd test-triad

etcd:
	@sh tools/install_etcd.sh '$(CURDIR)/build/etcd'

# These tests mostly wait for leases. EPISODES=200 adds chaos episodes, SEED=7 selects others.
test-triad: $(READY) etcd
	$(BIN)/python -m pytest -n 2 --dist loadfile tests/system/etcd
	@$(if $(EPISODES),$(BIN)/python -m tests.system.etcd.chaos --episodes $(EPISODES) $(SEED:%=--seed %))

.PHONY: test-restart test-proxies test-windows test-windows-system

# HISTORIES=50 SEED=100 adds so many histories. Without --real, the command uses a virtual clock.
test-restart: $(READY)
	$(BIN)/python -m pytest -n 2 tests/system/chaos/test_recovery.py
	$(if $(HISTORIES),$(BIN)/python -m tests.simulation.recovery --real --histories $(HISTORIES) $(SEED:%=--seed %))

test-proxies: $(READY)
	@sh tools/install_proxies.sh '$(CURDIR)/build/proxies'
	REQUIRE_PROXIES=1 PATH="$(CURDIR)/build/proxies/bin:$$PATH" $(BIN)/python -m pytest tests/system/proxies

TESTS ?= tests

# One test at a time: all programs under Wine share one process for their system calls.
test-windows:
	@PYTHON='$(PYTHON)' tools/wine.sh setup
	tools/wine.sh python -m pytest -m 'not slow' --timeout 900 $(TESTS)

# The tests that touch the operating system. None may depend on a heartbeat of 0.1 s.
SYSTEM_TESTS := tests/unit/palclient/platforms tests/unit/palclient/redirect tests/unit/palclient/test_config.py \
    tests/unit/palclient/test_atomic_write.py \
    tests/integration/platforms tests/integration/transport/test_transport.py \
    tests/integration/palserver/test_start.py tests/integration/palserver/test_storage.py \
    tests/project/examples/test_services.py

test-windows-system: TESTS = $(SYSTEM_TESTS)
test-windows-system: test-windows

# Needs ip and nft, which test-hosts installs.
test-refusals: $(READY)
	$(PARALLEL) -p tests.support.plugins.slow_refusals -m 'not slow' $(TESTS)

POWERSHELL := $(CURDIR)/build/powershell

.PHONY: test-powershell

test-powershell: $(READY)
	@command -v pwsh >/dev/null || test -x '$(POWERSHELL)/bin/pwsh' || \
	    micromamba create -q -y -p '$(POWERSHELL)' --override-channels -c conda-forge 'powershell>=7' \
	    || { echo 'Install PowerShell 7, or micromamba, which fetches it.' >&2; exit 1; }
	REQUIRE_POWERSHELL=1 PATH="$$PATH:$(POWERSHELL)/bin" $(BIN)/python -m pytest \
	    tests/project/docs/test_windows_page.py tests/unit/palclient/cli/test_completion.py

# Creates network namespaces, and removes them. SEED=7 selects other faults.
HOST_TOOLS := iproute2 nftables conntrack

test-hosts: $(READY) etcd
	@# Where they are missing, and cannot be installed so, the tests are skipped, and say why.
	@type ip nft conntrack >/dev/null 2>&1 || test "$$(id -u)" != 0 || \
	    ! command -v apt-get >/dev/null || apt-get install -qq -y $(HOST_TOOLS) || true
	$(BIN)/python -m pytest tests/system/hosts

# The pages of docs as a site. -W: a warning, such as a broken link, is an error.
DOCS := $(VENV)-docs

docs:
	@$(MAKE) -s --no-print-directory VENV=$(DOCS) REQUIREMENTS=requirements/docs.txt venv
	@rm -rf build/site
	@$(DOCS)/bin/sphinx-build -W --keep-going -E -q -j auto -d build/doctrees docs build/site
	@$(DOCS)/bin/python -m tools.check_site build/site
	@echo 'The site is ready: build/site/index.html'

linkcheck: docs
	$(DOCS)/bin/sphinx-build -q -b linkcheck -d build/doctrees docs build/linkcheck

# Uploads nothing. build/release has the packages afterwards.
RELEASE := $(VENV)-release

release-check:
	@$(MAKE) -s --no-print-directory VENV=$(RELEASE) REQUIREMENTS=requirements/release.txt venv
	@set --; for name in $(PYTHON) $(PYTHONS); do \
	    $(FIND_PYTHON); \
	    if test -n "$$found"; then set -- "$$@" "$$found"; \
	    else echo "$$name was not found, and is not tested."; fi; \
	done; $(RELEASE)/bin/python -m tools.release_check "$$@"

# Cluster engines, without the development tools. With CI set, the slow tests are left out.
ENGINES := $(VENV)-engines

test-engines:
	@$(MAKE) -s --no-print-directory VENV=$(ENGINES) REQUIREMENTS=requirements/engines.txt venv || \
	    { echo 'The packages of requirements/engines.txt could not be installed, so no engine was' \
	        'tested. They need a package index, which pip must reach.' >&2; exit 1; }
	$(ENGINES)/bin/python -m pytest tests/system/clusters $(if $(CI),-m 'not slow')

PAGE := $(VENV)-page

$(PAGE)/.ready: requirements/dev.txt requirements/page.txt pyproject.toml
	@$(MAKE) --no-print-directory VENV=$(PAGE) venv
	@$(PAGE)/bin/python -m $(PIP_INSTALL) --require-hashes -r requirements/page.txt
	@touch $@

# PALCLIENT_REWRITE=1 also takes the pictures of docs/howto again.
test-page: $(PAGE)/.ready etcd
	@command -v chromium >/dev/null || command -v google-chrome >/dev/null || \
	    command -v chrome >/dev/null || \
	    { apt-get update -qq && apt-get install -qq -y --no-install-recommends chromium; } || \
	    { echo 'Install Chromium or Chrome, and put it on the PATH.' >&2; exit 1; }
	$(PAGE)/bin/python -m pytest tests/system/browser

clean:
	rm -rf $(VENV) $(VENV)-* build dist palclient-redirect.pyz
	rm -rf .mypy_cache .pytest_cache .ruff_cache .import_linter_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
