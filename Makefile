# On a fresh Debian-like machine, `make run` and `make test` install everything that they need.
.PHONY: run test build core lint types pytest trial deterministic repeats seeds processes ecosystem pods watched sanitize sanitized-core fmt pages docs bench lock clean
.PHONY: servers allocators newer-servers pythons fuzzer prometheus kubernetes manifest frameworks browser site-tools suites suite-sources ecosystem-tools downloads arm64 containers
# Concurrent installations would corrupt the virtual environment. `test` enables parallelism where it is safe.
ifndef TOGETHER
.NOTPARALLEL:
endif

VENV := .venv
BIN := $(VENV)/bin
# lz4 has no wheel for Python 3.15 yet, so the version of .python-version is preferred. Without it or a newer one, it is downloaded.
PYTHON_VERSION := $(shell cat .python-version)
IS_RECENT := -c 'import sys; sys.exit(sys.version_info < ($(shell tr . , <.python-version)))'
OWN_PYTHON := $(CURDIR)/build/python/bin/python$(PYTHON_VERSION)
PYTHON := $(shell for p in python$(PYTHON_VERSION) python3; do $$p $(IS_RECENT) 2>/dev/null && echo $$p && exit; done; echo $(OWN_PYTHON))
ARGS ?=
SEED := $(shell od -An -N3 -tu4 /dev/urandom | tr -d ' ')
# One more than the CPU count, because tests of real nodes spend half their time waiting.
WORKERS ?= $(shell expr $$(nproc) + 1)

# Always write .pyc files, or every node start would recompile all modules.
export PYTHONDONTWRITEBYTECODE :=

run: $(VENV)/.build-tools
	@$(MAKE) --no-print-directory --jobs=2 TOGETHER=1 core $(VENV)/.installed
	$(BIN)/twistd -n --pidfile= hypercache node $(ARGS)

# In a fresh clone, installing packages and compiling dominate the time before the first test, so they run in parallel.
# ALSO names more targets to run beside the tests.
test: $(VENV)/.build-tools
	@$(MAKE) --no-print-directory --jobs=3 TOGETHER=1 core $(VENV)/.installed-dev servers newer-servers
	@$(MAKE) --no-print-directory --jobs=2 --keep-going TOGETHER=1 pytest types lint $(ALSO)

build: $(VENV)/.installed core

# Builds the compiled core if the content of its sources has changed. QUICK=1 skips optimization, for the edit loop.
core: $(VENV)/.build-tools
	@$(install_compiler)
	@$(BIN)/python tools/build_core.py $(if $(QUICK),--quick)

lint: $(VENV)/.installed-dev $(VENV)/.linted-core
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .

# cython-lint has no cache, so it runs only after a change.
$(VENV)/.linted-core: $(VENV)/.installed-dev tools/lint_core.py $(shell find hypercache/core -name '*.pyx' -o -name '*.pxi')
	$(BIN)/python tools/lint_core.py
	@touch $@

types: $(VENV)/.installed-dev
	$(BIN)/mypy

GATE := $(BIN)/python tools/gate.py

# Writes the bytecode of the tests. Otherwise each worker would.
$(VENV)/.collected: $(VENV)/.installed-dev | core
	@$(BIN)/pytest --collect-only >/dev/null 2>&1; touch $@

pytest: $(VENV)/.installed-dev $(if $(ARGS),,$(VENV)/.collected) build servers
ifeq ($(ARGS),)
	@$(GATE) test -- $(if $(filter file,$(origin WORKERS)),,-n $(WORKERS))
else
	$(BIN)/pytest -n $(WORKERS) --dist loadfile --no-loadscope-reorder -m "not trial" $(ARGS)
endif

# The parts of the release gate (docs/internals/testing.md). `make processes SEED=7` repeats the same faults.
deterministic seeds processes: $(VENV)/.installed-dev build servers
	@$(GATE) --seed $(SEED) $@ -- $(ARGS)

processes trial: allocators newer-servers

# CI runs the other tests of `watched`.
WATCH_SLOW := $(if $(ARGS),true,$(MAKE) --no-print-directory watched MARKS=slow)

repeats: $(VENV)/.installed-dev build servers
	@$(WATCH_SLOW); watched=$$?; $(GATE) $@ -- $(ARGS) && exit $$watched

ecosystem: ecosystem-tools
	@$(GATE) --seed $(SEED) $@ -- $(ARGS)

pods: $(VENV)/.installed-dev build kubernetes containers
	@$(GATE) $@ -- $(ARGS)

trial: ecosystem-tools containers
	@$(WATCH_SLOW); watched=$$?; $(GATE) --seed $(SEED) deterministic repeats seeds processes ecosystem pods -- $(ARGS) && exit $$watched

# The downloads run while the core compiles.
ecosystem-tools: $(VENV)/.installed-dev
	@$(MAKE) --no-print-directory --jobs=2 TOGETHER=1 build downloads
downloads:
	@$(MAKE) --no-print-directory --jobs=1 servers newer-servers pythons fuzzer prometheus kubernetes frameworks browser site-tools suite-sources arm64

# Runs tests with the core built under ASan and UBSan. Leak detection is off, because Python leaks by design.
SANITIZED := $(CURDIR)/build/sanitized
sanitize: $(VENV)/.installed-dev
	@rm -f $(SANITIZED)/report.*
	@CC=gcc $(BIN)/python tools/build_core.py --sanitize $(SANITIZED)
	@env LD_PRELOAD="$$(gcc -print-file-name=libasan.so)" PYTHONMALLOC=malloc PYTHONPATH=$(CURDIR)/tools/sanitized \
		ASAN_OPTIONS=detect_leaks=0:log_path=$(SANITIZED)/report UBSAN_OPTIONS=print_stacktrace=1:log_path=$(SANITIZED)/report \
		$(BIN)/pytest $(ARGS); status=$$?; cat $(SANITIZED)/report.* 2>/dev/null && exit 1; exit $$status

sanitized-core: $(VENV)/.installed-dev
	@CC=gcc $(BIN)/python tools/build_core.py --sanitize $(SANITIZED) || test $$? = 69

# The core's own tests under sanitizers; CI runs this after `make test`. Skipped with a message if the compiler has no sanitizers.
# MARKS selects tests as pytest's option -m does.
WATCHED := tests/core tests/resp/execution/test_engine_parity.py tests/resp/execution/test_engine_eviction.py
WATCHED += tests/resp/commands/types/test_large_collections.py tests/blocking/test_plugins.py tests/blocking/test_cost.py
WATCHED += tests/resp/execution/test_compiled_settings.py
WATCHED += tests/net/peers/test_fast_path.py tests/net/peers/test_fast_path_sockets.py tests/raft_driver/test_links_fast_path.py
WATCHED += tests/replication/stream/test_change_sender.py tests/routing/test_bundles_over_links.py tests/routing/test_reply_barrier.py
WATCHED += tests/net/tls/test_compiled.py tests/net/tls/test_transport.py tests/net/resp_server/test_close.py
WATCHED += tests/net/resp_server/test_protocol.py tests/net/resp_server/test_disconnected_clients.py
WATCHED += tests/resp/execution/test_compiled_edits.py tests/persistence/stores/test_journal_batches.py
watched: $(VENV)/.installed-dev
	@CC=gcc $(BIN)/python tools/build_core.py --sanitize $(SANITIZED); test $$? = 69 || \
		$(MAKE) --no-print-directory sanitize ARGS="-q -n $$(nproc) --dist worksteal -m '$(MARKS)' -k 'not python and not idle_connections' $(WATCHED)"

fmt: $(VENV)/.installed-dev
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

# Regenerates the opcodes of the core, the generated references, the chart's list of settings, the copies of the version and the snapshot of the public API.
pages: $(VENV)/.installed-dev
	$(BIN)/python tools/opcodes.py
	@$(MAKE) --no-print-directory build
	$(BIN)/python tools/commands_page.py
	$(BIN)/python tools/settings_page.py
	$(BIN)/python tools/helm_settings.py
	$(BIN)/python tools/marked_tables.py
	$(BIN)/python tools/copy_version.py
	$(BIN)/python tools/public_api.py
	$(BIN)/python -m tools.api_pages
	$(BIN)/python -m tools.command_line_page

# Builds the manual's site in build/site, and fails on a broken link or anchor. Its tools have their own environment.
SITE := $(VENV)/site
docs: site-tools
	$(SITE)/bin/python tools/build_site.py
	@echo "To read it with search, run: python3 -m http.server --bind 127.0.0.1 --directory build/site"

site-tools: $(SITE)/.installed $(SITE)/node/.installed

$(SITE)/.installed: locks/site.txt | $(VENV)/bin/python
	$(PYTHON) -m venv $(SITE)
	$(SITE)/bin/python $(PIP) -r locks/site.txt
	@touch $@

# Mermaid, which draws the diagrams in the browser.
$(SITE)/node/.installed: tools/site/package-lock.json | $(VENV)/bin/python
	@command -v npm >/dev/null 2>&1 || ./tools/apt-install npm
	@install -D -m 644 -t $(@D) tools/site/package.json tools/site/package-lock.json
	$(NPM) --prefix $(@D) >/dev/null
	@touch $@

bench: $(VENV)/.installed-dev build servers frameworks
	@command -v memcached >/dev/null 2>&1 || ./tools/apt-install memcached || true
	$(BIN)/python -m benchmarks $(ARGS)

# Draws docs/images/benchmarks.svg from the tables of benchmarks/README.md.
.PHONY: bench-chart
bench-chart: $(VENV)/.build-tools
	$(BIN)/python $(PIP) -c locks/bench.txt matplotlib
	$(BIN)/python -m benchmarks.chart

$(OWN_PYTHON):
	./tools/install-python

# An environment of an older Python is replaced.
ifeq ($(shell test ! -e $(BIN)/python || $(BIN)/python $(IS_RECENT) || echo old),old)
.PHONY: $(VENV)/bin/python
endif

# Installs a compiler and the headers if they are missing. Only Debian's own Python needs a separate headers package.
# If that is impossible, the build of the core says what to install.
define install_compiler
missing=$$(echo '#include <stdio.h>' | $${CC:-cc} -E - >/dev/null 2>&1 || echo gcc libc6-dev; \
	$(PYTHON) -c 'import os, sys, sysconfig as s; sys.exit(s.get_config_var("prefix") == "/usr" and \
		not os.path.exists(s.get_path("include", "posix_prefix") + "/Python.h"))' || echo $(notdir $(PYTHON))-dev); \
	test -z "$$missing" || ./tools/apt-install $$missing 2>/dev/null || true
endef

# pip needs the compiler too, for a package that has no wheel.
$(VENV)/bin/python: | $(filter $(OWN_PYTHON),$(PYTHON))
	@$(PYTHON) -c 'import ensurepip' 2>/dev/null || ./tools/apt-install $(notdir $(PYTHON))-venv || true
	@$(install_compiler)
	$(PYTHON) -m venv --clear $(VENV)

# Updates the locked versions of everything that the targets install with pip and npm.
lock: $(VENV)/bin/python
	./tools/lock

PIP := -m pip install --quiet --disable-pip-version-check
NPM := npm ci --engine-strict --ignore-scripts --no-audit --no-fund --loglevel error

# The build requirements come first, so that the core compiles while pip installs the rest.
$(VENV)/.build-tools: $(VENV)/bin/python pyproject.toml locks/dev.txt
	@$(BIN)/python -c "import tomllib; print(*tomllib.load(open('pyproject.toml', 'rb'))['build-system']['requires'], sep='\n')" \
		>$(VENV)/build-requires.txt
	$(BIN)/python $(PIP) -c locks/dev.txt -r $(VENV)/build-requires.txt
	@touch $@

# `core` compiles the core, so the install hook is disabled.
define install
	HATCH_BUILD_NO_HOOKS=true $(BIN)/python $(PIP) -c locks/dev.txt -e
endef

$(VENV)/.installed: $(VENV)/.build-tools hypercache/version.py
	$(install) .
	@touch $@

# With its entry point, pytest-twisted installs the default reactor in every pytest run of the environment, and tests of applications
# cannot install the asyncio reactor. pyproject.toml loads it for this project's tests only.
$(VENV)/.installed-dev: $(VENV)/.build-tools hypercache/version.py
	$(install) '.[dev]'
	@rm -f $(VENV)/lib/python3*/site-packages/pytest_twisted-*.dist-info/entry_points.txt
	@touch $@ $(VENV)/.installed

# System packages for the tests. If one cannot be installed, the tests that need it are reported as not run.
servers:
	@missing=$$(command -v redis-server >/dev/null 2>&1 || echo redis-server; \
		command -v redis-benchmark >/dev/null 2>&1 || echo redis-tools; \
		ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 || command -v initdb >/dev/null 2>&1 || echo postgresql; \
		command -v pgbouncer >/dev/null 2>&1 || echo pgbouncer); \
		test -z "$$missing" || ./tools/apt-install $$missing || true

# Allocators that operators preload. The versions in the names of their libraries differ between Debian releases.
ALLOCATORS := libjemalloc-dev libgoogle-perftools-dev libmimalloc-dev
allocators:
	@dpkg -s $(ALLOCATORS) >/dev/null 2>&1 || ./tools/apt-install $(ALLOCATORS) || true

# Current releases of Redis and Valkey to compare with. Debian's are older, so they come from conda-forge if micromamba is installed.
NEWER_SERVERS := redis-server=8.8.0 valkey-server=9.1.0
newer-servers: $(VENV)/bin/python
	@command -v micromamba >/dev/null 2>&1 || exit 0; for server in $(NEWER_SERVERS); do \
		prefix=$(CURDIR)/$(VENV)/servers/$${server%=*}; \
		ls $$prefix/conda-meta/$${server%=*}-$${server#*=}-*.json >/dev/null 2>&1 \
			|| micromamba create --yes --quiet --prefix $$prefix --channel conda-forge $$server >/dev/null || true; \
	done

# The Pythons that the caching library supports, with what its tests import, from conda-forge if micromamba is installed.
PYTHONS = $(shell sed -n 's/.*"Programming Language :: Python :: \(3\.[0-9]*\)".*/\1/p' packages/hypercache-caching/pyproject.toml)
pythons: $(VENV)/bin/python
	@command -v micromamba >/dev/null 2>&1 || exit 0; for version in $(PYTHONS); do \
		prefix=$(CURDIR)/$(VENV)/pythons/$$version; \
		test $$prefix/.installed -nt locks/dev.txt || { \
			{ test -x $$prefix/bin/python || micromamba create --yes --quiet --prefix $$prefix --channel conda-forge python=$$version pip >/dev/null; } \
			&& HATCH_BUILD_NO_HOOKS=true $$prefix/bin/python $(PIP) -c locks/dev.txt -e '.[local]' Cython pytest pytest-twisted pytest-timeout hypothesis \
			&& touch $$prefix/.installed; } || true; \
	done

fuzzer: $(VENV)/.installed-dev
	@command -v clang >/dev/null 2>&1 || ./tools/apt-install clang || true
	@$(BIN)/python $(PIP) -c locks/dev.txt -r tests/fuzz/requirements.txt || true

# For the tests of the alert rules and the Grafana dashboard.
prometheus:
	@command -v promtool >/dev/null 2>&1 || ./tools/apt-install prometheus || true

# Helm and a Kubernetes API server for the tests of the chart, from conda-forge if micromamba is installed.
KUBERNETES := $(CURDIR)/$(VENV)/servers/kubernetes
KUBERNETES_PACKAGES := kubernetes-helm=4.2.0 kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16
kubernetes: $(VENV)/bin/python
	@command -v micromamba >/dev/null 2>&1 || exit 0; test "$$(cat $(KUBERNETES)/.installed 2>/dev/null)" = "$(KUBERNETES_PACKAGES)" || { \
		micromamba create --yes --quiet --prefix $(KUBERNETES) --channel conda-forge $(KUBERNETES_PACKAGES) >/dev/null \
		&& echo $(KUBERNETES_PACKAGES) >$(KUBERNETES)/.installed; } || true

# What tests/pods needs to build and run the image without a container engine or a registry. Only root can use it.
PODS := $(CURDIR)/build/pods
DEBIAN_CONTAINERS := buildah bubblewrap debootstrap iproute2 nftables
COMPOSE_VERSION := 5.5.1
containers: $(VENV)/.installed-dev
	@dpkg -s $(DEBIAN_CONTAINERS) >/dev/null 2>&1 || ./tools/apt-install $(DEBIAN_CONTAINERS) || true
	@test "$$(id -u)" = 0 && command -v micromamba >/dev/null 2>&1 || exit 0; ./tools/base-images $(PODS); \
		ls $(PODS)/compose/conda-meta/docker-compose-$(COMPOSE_VERSION)-*.json >/dev/null 2>&1 \
		|| micromamba create --yes --quiet --prefix $(PODS)/compose --channel conda-forge docker-compose=$(COMPOSE_VERSION) >/dev/null || true

# Regenerates etc/kubernetes.yaml from the chart in etc/helm.
manifest: kubernetes
	$(BIN)/python tools/kubernetes_manifest.py

# Frameworks that use Redis (tests/frameworks). They get their own environments, because they need different versions of redis-py and RedisVL.
FRAMEWORKS := $(VENV)/frameworks
DEBIAN_FRAMEWORKS := haproxy php-cli php-illuminate-cache php-illuminate-config php-illuminate-events php-illuminate-queue
DEBIAN_FRAMEWORKS += php-illuminate-redis php-predis php-redis ruby-sidekiq slapd
# langchain-redis and the RedisVL of LiteLLM refuse Python 3.14.
OLDER_ENVIRONMENT := micromamba create --yes --quiet --channel conda-forge python=3.13 pip --prefix
frameworks: $(VENV)/.installed-dev
	@dpkg -s $(DEBIAN_FRAMEWORKS) >/dev/null 2>&1 || ./tools/apt-install $(DEBIAN_FRAMEWORKS) || true
	@$(call pip_install,locks/frameworks.txt,$(FRAMEWORKS))
	@$(call pip_install,locks/frameworks-search.txt,$(FRAMEWORKS)/search,$(OLDER_ENVIRONMENT))
	@$(call pip_install,locks/frameworks-litellm.txt,$(FRAMEWORKS)/litellm,$(OLDER_ENVIRONMENT))
	@$(call pip_install,locks/frameworks-mem0.txt,$(FRAMEWORKS)/mem0)
	@$(call npm_install,tests/frameworks,$(FRAMEWORKS)/node)

# Chromium and the tools that drive it, for the dashboard's test.
browser: $(VENV)/.installed-dev
	@command -v chromium >/dev/null 2>&1 || ./tools/apt-install chromium || true
	@$(call npm_install,tests/admin/browser,$(VENV)/browser)

# An emulator, a cross compiler and a Python for arm64, for tests/packaging/test_arm64.py. The Python needs micromamba.
DEBIAN_ARM64 := qemu-user-static gcc-aarch64-linux-gnu libc6-dev-arm64-cross
arm64: $(VENV)/.installed-dev
	@dpkg -s $(DEBIAN_ARM64) >/dev/null 2>&1 || ./tools/apt-install $(DEBIAN_ARM64) || true
	@test $(VENV)/arm64/.installed -nt locks/dev.txt || { rm -rf $(VENV)/arm64 && ./tools/arm64-root $(VENV)/arm64; } || true

# Installs the packages of a lock file into a folder. The optional third argument is a command that creates the environment.
pip_install = test $2/.installed -nt $1 || { \
	rm -f $2/.installed && $(or $3,$(PYTHON) -m venv) $(abspath $2) >/dev/null && $2/bin/python $(PIP) -r $1 && touch $2/.installed; } || true

# Installs the locked packages of the first folder into the second.
npm_install = test $2/.installed -nt $1/package-lock.json || { \
	rm -f $2/.installed && install -D -m 644 -t $2 $1/package.json $1/package-lock.json \
	&& $(NPM) --prefix $2 >/dev/null && touch $2/.installed; } || true

# Runs the test suites of Redis, Valkey and redis-py against nodes: `make suites ARGS="redis unit/type/list"` (docs/internals/testing.md).
suites: $(VENV)/.installed-dev build servers newer-servers suite-sources
	$(BIN)/python tools/suites.py $(ARGS)

suite-sources: $(VENV)/.installed-dev
	@command -v tclsh >/dev/null 2>&1 || ./tools/apt-install tcl || true
	@$(BIN)/python tools/suites.py --download || true

clean:
	rm -rf $(VENV) build dist hypercache/core/*.so .mypy_cache .ruff_cache .pytest_cache .hypothesis
