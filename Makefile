# Two commands do everything on a fresh Debian-like machine: `make run` and `make test`.
.PHONY: run test build lint types pytest trial watched sanitize fmt pages bench servers fuzzer frameworks suites clean
# Two installations at once would spoil the environment; `test` knows what may be done together.
ifndef TOGETHER
.NOTPARALLEL:
endif

VENV := .venv
BIN := $(VENV)/bin
PYTHON := $(shell for p in python3 python3.13 python3.12 python3.11; do \
	command -v $$p >/dev/null 2>&1 && $$p -c 'import sys; sys.exit(sys.version_info < (3, 11))' && { echo $$p; break; }; done)
ARGS ?=
SEED := $(shell od -An -N3 -tu4 /dev/urandom | tr -d ' ')
# One more than there are processors: tests of real nodes wait as much as they compute.
WORKERS ?= $(shell expr $$(nproc) + 1)

# Compiled modules are kept, whatever the machine's settings: without them each start of a node compiles all of it anew.
export PYTHONDONTWRITEBYTECODE :=

# Without a compiled core a node runs all the same; its first line says so.
run: BROKEN_CORE := || true
run: $(VENV)/.installed build
	$(BIN)/twistd -n --pidfile= hypercache node $(ARGS)

# In a fresh clone most of the time before the first test goes into packages and the compiler: one processor is busy with each.
test: $(VENV)/bin/python
	@$(MAKE) --no-print-directory --jobs=2 TOGETHER=1 $(VENV)/.installed-dev servers
	@$(MAKE) --no-print-directory --jobs=2 TOGETHER=1 lint pytest types

# Builds the compiled core if the content of its sources has changed. QUICK=1 skips optimization, for the edit loop.
build: $(VENV)/.installed
	@$(BIN)/python tools/build_core.py $(if $(QUICK),--quick) $(BROKEN_CORE)

lint: $(VENV)/.installed-dev
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .

types: $(VENV)/.installed-dev
	$(BIN)/mypy

PYTEST := $(BIN)/pytest -n $(WORKERS) --dist loadfile --no-loadscope-reorder

# Clusters within one process cost a third where that divides the keys into few slots (tests/__init__.py).
pytest: $(VENV)/.installed-dev build servers
ifeq ($(ARGS),)
	FEW_SLOTS=1 $(PYTEST) -m "not trial and few_slots"
	$(PYTEST) -m "not trial and not few_slots"
else
	$(PYTEST) -m "not trial" $(ARGS)
endif

# What kills, pauses and cuts off real processes, and what looks for planted bugs. `make trial SEED=7` has the same go wrong again.
# Stores and commands are tried without a compiled core, too, and clusters within one process with as many slots as nodes have.
trial: $(VENV)/.installed-dev build servers fuzzer frameworks
	$(BIN)/pytest -n $$(nproc) --dist worksteal -m trial --durations 20 --seed $(SEED) $(ARGS)
	HYPERCACHE_PURE=1 $(BIN)/pytest -n $$(nproc) --dist loadfile -m "not trial and not process" tests/store tests/resp
	$(BIN)/pytest -n $$(nproc) --dist loadfile -m "not trial and few_slots"

# Runs tests with a core that watches its memory and its arithmetic. Leaks are not looked for: Python itself has some by design.
SANITIZED := $(CURDIR)/build/sanitized
sanitize: $(VENV)/.installed-dev
	@rm -f $(SANITIZED)/report.*
	@CC=gcc $(BIN)/python tools/build_core.py --sanitize $(SANITIZED)
	@env -u HYPERCACHE_PURE LD_PRELOAD="$$(gcc -print-file-name=libasan.so)" PYTHONMALLOC=malloc PYTHONPATH=$(CURDIR)/tools/sanitized \
		ASAN_OPTIONS=detect_leaks=0:log_path=$(SANITIZED)/report UBSAN_OPTIONS=print_stacktrace=1:log_path=$(SANITIZED)/report \
		$(BIN)/pytest $(ARGS); status=$$?; cat $(SANITIZED)/report.* 2>/dev/null && exit 1; exit $$status

# What the core has tests of its own for, under sanitizers: CI does that behind `make test`. Where the compiler has none, one line says so.
WATCHED := tests/core tests/resp/execution/test_engine_parity.py tests/resp/execution/test_engine_eviction.py
WATCHED += tests/resp/commands/types/test_large_collections.py
WATCHED += tests/net/peers/test_fast_path.py tests/net/peers/test_fast_path_sockets.py tests/raft_driver/test_links_fast_path.py
WATCHED += tests/replication/stream/test_change_sender.py tests/routing/test_bundles_over_links.py tests/routing/test_reply_barrier.py
watched: $(VENV)/.installed-dev
	@CC=gcc $(BIN)/python tools/build_core.py --sanitize $(SANITIZED); test $$? = 69 || \
		$(MAKE) --no-print-directory sanitize ARGS="-q -n $$(nproc) --dist worksteal -k 'not python' $(WATCHED)"

fmt: $(VENV)/.installed-dev
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

# Regenerates the opcodes of the core, and the reference tables of commands, settings, messages and metrics.
pages: $(VENV)/.installed-dev
	$(BIN)/python tools/opcodes.py
	@$(MAKE) --no-print-directory build
	$(BIN)/python tools/commands_page.py
	$(BIN)/python tools/settings_page.py
	$(BIN)/python tools/marked_tables.py

bench: $(VENV)/.installed-dev build servers
	@command -v memcached >/dev/null 2>&1 || ./tools/apt-install memcached || true
	$(BIN)/python -m benchmarks $(ARGS)

# With a compiler and headers for the core, where they can be installed; a node runs without, too. Only Debian's Python has its
# headers in a package.
$(VENV)/bin/python:
ifeq ($(PYTHON),)
	@echo "HyperCache needs Python 3.11 or newer; none of python3, python3.13, python3.12, python3.11 is." >&2; exit 1
endif
	@missing=$$($(PYTHON) -c 'import ensurepip' 2>/dev/null || echo python3-venv; \
		echo '#include <stdio.h>' | cc -E - >/dev/null 2>&1 || echo gcc libc6-dev; \
		$(PYTHON) -c 'import os, sys, sysconfig as s; sys.exit(s.get_config_var("prefix") == "/usr" and \
			not os.path.exists(s.get_path("include", "posix_prefix") + "/Python.h"))' || echo $(notdir $(PYTHON))-dev); \
		test -z "$$missing" || ./tools/apt-install $$missing || true
	$(PYTHON) -m venv $(VENV)

# What builds the core stays in the environment, so that a change of its sources is built at once; `build` does it, so this need not.
define install
	@$(BIN)/python -c "import tomllib; print(*tomllib.load(open('pyproject.toml', 'rb'))['build-system']['requires'], sep='\n')" \
		>$(VENV)/build-requires.txt
	@$(BIN)/python -m pip uninstall --quiet --yes hypercache 2>/dev/null  # what hypercache-server was called: both own the same files
	HATCH_BUILD_NO_HOOKS=true $(BIN)/python -m pip install --quiet --disable-pip-version-check -r $(VENV)/build-requires.txt -e
endef

$(VENV)/.installed: $(VENV)/bin/python pyproject.toml
	$(install) .
	@touch $@

# With its entry point, pytest-twisted installs the default reactor in every pytest run of the environment, and tests of applications
# cannot install the asyncio reactor. pyproject.toml loads it for this project's tests only.
$(VENV)/.installed-dev: $(VENV)/bin/python pyproject.toml
	$(install) '.[dev]'
	@rm -f $(VENV)/lib/python3*/site-packages/pytest_twisted-*.dist-info/entry_points.txt
	@touch $@ $(VENV)/.installed

# What the tests need beyond pip; where it cannot be installed, just the tests that need it are skipped, with that reason.
servers:
	@missing=$$(command -v redis-server >/dev/null 2>&1 || echo redis-server; \
		command -v redis-benchmark >/dev/null 2>&1 || echo redis-tools; \
		ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 || command -v initdb >/dev/null 2>&1 || echo postgresql; \
		command -v pgbouncer >/dev/null 2>&1 || echo pgbouncer); \
		test -z "$$missing" || ./tools/apt-install $$missing || true

# What the core is fuzzed with; its trials are skipped where that cannot be installed.
fuzzer: $(VENV)/.installed-dev
	@command -v clang >/dev/null 2>&1 || ./tools/apt-install clang || true
	@$(BIN)/python -c 'import atheris' 2>/dev/null || $(BIN)/python -m pip install --quiet --disable-pip-version-check atheris || true

# What people put in front of a Redis (tests/frameworks); it has an environment of its own, as its needs are none of HyperCache's.
# Of each package npm takes the newest that this Node.js can run.
FRAMEWORKS := $(VENV)/frameworks
frameworks: $(VENV)/.installed-dev
	@test $(FRAMEWORKS)/.installed -nt tests/frameworks/requirements.txt || { \
		$(PYTHON) -m venv $(FRAMEWORKS) \
		&& $(FRAMEWORKS)/bin/python -m pip install --quiet --disable-pip-version-check -r tests/frameworks/requirements.txt \
		&& touch $(FRAMEWORKS)/.installed; } || true
	@test $(FRAMEWORKS)/node/.installed -nt tests/frameworks/package.json || { \
		install -D -m 644 -t $(FRAMEWORKS)/node tests/frameworks/package.json \
		&& npm install --prefix $(FRAMEWORKS)/node --engine-strict --ignore-scripts --no-package-lock --no-audit --no-fund --loglevel error >/dev/null \
		&& touch $(FRAMEWORKS)/node/.installed; } || true

# Redis' own tests, and redis-py's, against nodes: `make suites ARGS="redis unit/type/list"` (docs/internals/testing.md).
suites: $(VENV)/.installed-dev build servers
	$(BIN)/python tools/suites.py $(ARGS)

clean:
	rm -rf $(VENV) build dist hypercache/core/*.so hypercache/core/not_built.txt .mypy_cache .ruff_cache .pytest_cache .hypothesis
