# Development tasks. `make run` and `make test` install everything that they need.
SHELL := /bin/bash
PYTHON := .venv/bin/python
PYTHON3 ?= python3
export PYTHONDONTWRITEBYTECODE =
PYTEST := $(PYTHON) -m pytest
BUILD_SITE := PYTHONPATH=build/site-packages $(PYTHON) -m mkdocs build --strict
# Most tests wait longer than they compute: four workers use two CPUs.
XDIST := -n 4 --dist worksteal
# The tests of the second tier wait even more.
XDIST_MORE := -n 5 --dist worksteal

.DEFAULT_GOAL := help
.PHONY: help setup setup-test run test test-more test-long test-unit test-sanitized lint fmt bench bench-proxy bench-images bench-runtime bench-lifecycle bench-netlink bench-dns bench-api bench-scheduler fuzz soak faults clean dist dist-client docs need-root need-privileges

help: ## list the targets
	@awk -F':.*## ' '/^[a-z-]+:.*## /{printf "  %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

setup: # what `run` needs
	@packaging/bootstrap.sh node build example
setup-test:
	@packaging/bootstrap.sh node build example test site
.PHONY: setup-debian13
setup-debian13: setup-test # newer versions of programs that some tests use in addition
	@packaging/debian13.sh openssl etcd-server curl
	@packaging/docker.sh
	@packaging/netfilter_persistent.sh
.PHONY: setup-long
setup-long: # further requirements of the tests marked `long`
	@packaging/bootstrap.sh node build example test long
	@[ -x build/traefik/bin/traefik ] || ! command -v micromamba >/dev/null || \
	    micromamba create -q -y -p build/traefik -c conda-forge traefik
	@[ -x build/runc/bin/runc ] || ! command -v micromamba >/dev/null || \
	    micromamba create -q -y -p build/runc -c conda-forge runc
	@[ -x build/github/bin/gh ] || ! command -v micromamba >/dev/null || \
	    micromamba create -q -y -p build/github -c conda-forge actionlint gh
	@[ -x build/targets/bin/minio ] || ! command -v micromamba >/dev/null || \
	    micromamba create -q -y -p build/targets -c conda-forge minio-server mongodb mongo-tools
	@[ -x build/mysql/bin/mysqld ] || ! command -v micromamba >/dev/null || \
	    micromamba create -q -y -p build/mysql -c conda-forge mysql-server mysql-client
	@command -v npm >/dev/null || [ -x build/oidc-provider/bin/npm ] || ! command -v micromamba >/dev/null || \
	    micromamba create -q -y -p build/oidc-provider -c conda-forge nodejs=26
	@PATH="$(CURDIR)/build/oidc-provider/bin:$$PATH"; [ -d build/oidc-provider/node_modules/oidc-provider ] || ! command -v npm >/dev/null || \
	    npm install --silent --prefix build/oidc-provider --no-audit --no-fund --ignore-scripts oidc-provider@8.8.1
	@PATH="$(CURDIR)/build/oidc-provider/bin:$$PATH"; [ -d build/http-cache-tests/node_modules/http-cache-tests ] || ! command -v npm >/dev/null || \
	    npm install --silent --prefix build/http-cache-tests --no-audit --no-fund --ignore-scripts http-cache-tests@0.4.5 node-fetch@2
	@PATH="$(CURDIR)/build/oidc-provider/bin:$$PATH"; [ -d build/socket.io/node_modules/socket.io ] || ! command -v npm >/dev/null || \
	    npm install --silent --prefix build/socket.io --no-audit --no-fund --ignore-scripts socket.io@4.8.1 socket.io-client@4.8.1
	@[ -x build/gitea/bin/gitea ] || ! command -v micromamba >/dev/null || \
	    micromamba create -q -y -p build/gitea -c conda-forge gitea
	@[ -x build/oauth2-proxy/bin/oauth2-proxy ] || ! command -v micromamba >/dev/null || \
	    micromamba create -q -y -p build/oauth2-proxy -c conda-forge oauth2-proxy=7.15

run: need-privileges setup ## build the example images, start zlayer, deploy examples/simple.yaml, show its status; Ctrl-C removes all
	@exec .venv/bin/devctl run examples/simple.yaml

# The C runner and pytest list here, with the reason, each test that needs privileges which this process lacks.
LEFT_OUT := build/left-out.txt
test: export ZL_LEFT_OUT = $(CURDIR)/$(LEFT_OUT)
test: setup-test $(if $(AREA),setup-debian13) ## linters, C tests, unit tests, and each main function on real containers; AREA=data: also the other tests of that package
	@rm -f $(LEFT_OUT)
	@$(MAKE) --no-print-directory -k -j2 --output-sync=line lint test-c collected TIER=first
	$(PYTEST) $(XDIST) --again-alone --tier first --area '$(AREA)' tests
	@[ ! -s $(LEFT_OUT) ] || { $(CHECK_PRIVILEGES); echo "$$(wc -l <$(LEFT_OUT)) tests were left out, as $(LEFT_OUT) lists:"; \
	    cut -f2 $(LEFT_OUT) | sort | uniq -c; }

test-more: need-privileges setup-debian13 ## C tests with sanitizers, and all other tests except the long ones
	@$(MAKE) --no-print-directory -j2 pytest-more built-c-variants
	@$(MAKE) --no-print-directory -k -j2 --output-sync=line test-c-variants

.PHONY: pytest-more built-c-variants
pytest-more:
	@$(MAKE) --no-print-directory collected TIER=more
	MAKEFLAGS= $(PYTEST) $(XDIST_MORE) --again-alone --tier more tests
# Compiles while the tests of Python wait. `test-c-variants` completes the build, and reports its errors.
built-c-variants:
	@nice -n 19 $(MAKE) -s -C csrc -k check-warnings >/dev/null 2>&1 || true
	@nice -n 19 $(MAKE) -s -C csrc -k SAN=address,undefined tests >/dev/null 2>&1 || true

.PHONY: collected
collected: setup-test # compiles the tests once; otherwise each worker of a new clone would
	$(PYTEST) -q --collect-only --tier $(TIER) --area '$(AREA)' tests >build/collected.log || { tail -n 40 build/collected.log; exit 1; }

test-unit: setup-unit ## tests that need neither root nor other programs
	$(PYTEST) -q -m 'not root' tests/unit

.PHONY: test-client
test-client: ## the tests of the command line that need no node, against the installed zlayer-client; also on macOS
	packaging/test_client.sh $(PYTHON3)

.PHONY: test-newest
test-newest: setup-test ## the build with GCC 15
	packaging/newest_tools.sh

.PHONY: test-oldest
test-oldest: setup-test ## the unit tests on the distribution's Python, with which servers compile zlayer
	packaging/oldest_python.sh

.PHONY: setup-unit
setup-unit:
	@packaging/bootstrap.sh build

# Below another make with -j, its limit applies.
JOBS = $(if $(findstring jobserver,$(MAKEFLAGS)),,-j2)
.PHONY: test-c test-c-variants
test-c: setup-test ## C unit tests, and the corpora of the fuzz targets
	$(MAKE) -s -C csrc $(JOBS) -k test

test-c-variants: setup-debian13 # with ASan and UBSan, threaded ones with TSan, those of TLS with OpenSSL 3.5
	$(MAKE) -s -C csrc $(JOBS) -k check-warnings
	$(MAKE) -s -C csrc $(JOBS) -k check-asan
	$(MAKE) -s -C csrc $(JOBS) -k check-tsan
	$(MAKE) -s -C csrc $(JOBS) $(TLS_TESTS)
	for program in $(TLS_TESTS); do build/debian13/run csrc/$$program || exit 1; done
TLS_TESTS = $(patsubst %,build/release/loop/%_test,conn_tls tls tls_session)

ALL_THROUGH_THE_PLANE = $(patsubst %,tests/e2e/control/test_e2e_%.py,availability certificates deploy drain on_demand rollout) \
    $(patsubst %,tests/e2e/node/test_e2e_%.py,health layer4 outside routing tls tls_options)
SANITIZERS = address,undefined thread
test-sanitized: need-privileges setup-test ## the data plane's tests with its ASan, UBSan and TSan builds
	for sanitizer in $(SANITIZERS); do \
	    $(MAKE) -s -C csrc -j2 SAN=$$sanitizer all && \
	    UBSAN_OPTIONS=print_stacktrace=1 ZLAYER_DATAPLANE=$(CURDIR)/csrc/build/$${sanitizer/,/-}/zlayer-dataplane \
	    setarch -R $(PYTEST) -q $(XDIST) -m 'not long' tests/integration/node/dataplane $(ALL_THROUGH_THE_PLANE) || exit 1; done

# The tests of these files belong to `soak` and `faults`.
SOAK_TESTS = tests/integration/node/dataplane/test_dataplane_soak.py tests/integration/node/dataplane/hostile/test_dataplane_attacks.py
FAULT_TESTS = tests/integration/node/dataplane/test_dataplane_faults.py tests/cluster/test_cluster_faults.py \
    tests/cluster/test_cluster_server_faults.py tests/linearizability tests/cluster/test_cluster_chaos.py tests/cluster/test_cluster_lost_servers.py
OTHER_LONG_TESTS = $(addprefix --ignore=,$(SOAK_TESTS) $(FAULT_TESTS)) $(or $(addprefix tests/,$(PARTS)),tests)
# The exit code of pytest for a folder without `quiet` tests.
NO_TEST_SELECTED = 5
# `test` and `test-more` use fixed seeds; the long suites draw new ones, and print them.
test-long test-sanitized soak faults: export ZLAYER_TEST_SEED ?= new

test-long: need-privileges setup-long setup-debian13 ## the long tests that have no other target; those that measure run last, one at a time; PARTS="cluster e2e/data": only these folders of tests/; MARK=release: only those of a release
	$(PYTEST) $(XDIST) -m '$(or $(MARK),long) and not quiet' $(OTHER_LONG_TESTS); status=$$?; \
	    { $(PYTEST) -s -m 'quiet$(if $(MARK), and $(MARK))' $(OTHER_LONG_TESTS) || [ $$? = $(NO_TEST_SELECTED) ]; } && exit $$status

.PHONY: test-server
test-server: need-root ## tests on Debian servers in QEMU, from install to uninstall; PARTS="ufw join": only these; RELEASE=trixie or bullseye: Debian 13 or 11; DIST=dist: an archive of `make release`; DIST=source: none
	@packaging/bootstrap.sh node build example test release server && packaging/docker.sh
	@PYTHONPATH=tests $(PYTHON) -m machines $(PARTS)

.PHONY: test-arm64
test-arm64: need-root ## C tests and a node on an emulated arm64 server; PARTS="4k 16k": only the C tests, by size of memory pages; PARTS=source: install from source
	@packaging/bootstrap.sh build arm64
	@PYTHONPATH=tests $(PYTHON) -m machines.arm64 $(PARTS)

.PHONY: test-apps
test-apps: need-privileges ## real applications from their compose files, judged by their own clients; APPS="gitea django": only these
	@packaging/bootstrap.sh node build example test long apps && packaging/docker.sh
	@PYTHONPATH=tests $(PYTHON) -m apps $(APPS)

ifeq ($(FIRST),new)
override FIRST := $(shell date +%s)
endif
.PHONY: test-histories histories-simulated histories-real
test-histories: need-privileges setup-test ## random operations and faults on a database, and ships of a team; SIMULATED=5000 RECOVERIES=2000 SENDERS=500 REAL=50 FIRST=0 (or new) PAIRS=no change the run
	@$(MAKE) --no-print-directory -k -j2 histories-simulated histories-real
histories-simulated:
	$(if $(filter no,$(PAIRS)),,PYTHONPATH=tests $(PYTHON) -m histories.recovery --jobs 2)
	PYTHONPATH=tests $(PYTHON) -m histories.recovery --seeds $(or $(FIRST),0) $(or $(RECOVERIES),2000) --jobs 2
	PYTHONPATH=tests $(PYTHON) -m histories $(or $(FIRST),0) $(or $(SIMULATED),5000) --jobs 2
	PYTHONPATH=tests $(PYTHON) -m histories.failover $(or $(FIRST),0) $$(($(or $(SIMULATED),5000) * 2 / 5)) --jobs 2
	PYTHONPATH=tests $(PYTHON) -m histories.senders $(or $(FIRST),0) $(or $(SENDERS),500)
	PYTHONPATH=tests $(PYTHON) -m histories.pushes $(or $(FIRST),0) $(or $(SENDERS),500)
	PYTHONPATH=tests $(PYTHON) -m histories.updates $(or $(FIRST),0) $(or $(SENDERS),500)
	PYTHONPATH=tests $(PYTHON) -m histories.kinds $(or $(FIRST),0) $$(($(or $(SENDERS),500) / 5))
histories-real: # these mostly wait, so they run beside the others
	PYTHONPATH=tests $(PYTHON) -m histories.failover $(or $(FIRST),0) $$(($(or $(REAL),50) / 5)) --real --jobs 3
	PYTHONPATH=tests $(PYTHON) -m histories.failover $(or $(FIRST),0) $$(($(or $(REAL),50) / 5)) --etcd --jobs 3
	PYTHONPATH=tests $(PYTHON) -m histories $(or $(FIRST),0) $(or $(REAL),50) --real --jobs 8

lint: setup-test ## formatters, linters, types, import layers, the links of the docs
	$(PYTHON) -m ruff format --check .
	$(PYTHON) -m ruff check .
	$(PYTHON) -m mypy
	.venv/bin/lint-imports --no-logo
	$(PYTHON) tools/import_circles.py
	$(PYTHON) tools/c_layers.py
	$(PYTHON) tools/volume_paths.py
	$(PYTHON) tools/vague_comments.py
	.venv/bin/clang-format --dry-run --Werror $$(git ls-files 'csrc/*.c' 'csrc/*.h')
	PATH="$(CURDIR)/.venv/bin:$$PATH" .venv/bin/cython-lint --max-line-length 120 zlayer/native tests/native
	@if command -v actionlint >/dev/null; then echo actionlint; actionlint; else echo "actionlint is not installed: .github/workflows is not checked"; fi
	$(BUILD_SITE)

fmt: setup-test ## format Python and C in place
	$(PYTHON) -m ruff format .
	$(PYTHON) -m ruff check --fix .
	.venv/bin/clang-format -i $$(git ls-files 'csrc/*.c' 'csrc/*.h')

bench: bench-proxy bench-visitors bench-images bench-runtime bench-lifecycle bench-netlink bench-connections bench-dns bench-api bench-scheduler bench-scaling bench-operations ## all benchmarks; `make bench-proxy` and so on run a single one
BENCH = @packaging/bootstrap.sh node build example test bench && $(PYTHON) -m benchmarks
bench-proxy: need-privileges
	@packaging/bootstrap.sh bench && packaging/debian13.sh nginx haproxy curl
	$(BENCH) proxy $(BENCH_ARGS)
	$(if $(findstring --case,$(BENCH_ARGS)),,$(PYTHON) -m benchmarks proxy-connections $(BENCH_ARGS))
	$(if $(findstring --case,$(BENCH_ARGS)),,$(PYTHON) -m benchmarks proxy-floods $(BENCH_ARGS))
	$(if $(findstring --case,$(BENCH_ARGS)),,$(PYTHON) -m benchmarks proxy-http3 $(BENCH_ARGS))
.PHONY: bench-visitors
bench-visitors: need-privileges
	$(if $(findstring rush-,$(BENCH_ARGS)),,$(BENCH) visitors $(BENCH_ARGS))
	$(if $(findstring --case,$(subst --case rush-,,$(BENCH_ARGS))),,$(BENCH) visitors-rush $(BENCH_ARGS))
	$(if $(findstring --case,$(BENCH_ARGS)),,$(PYTHON) -m benchmarks visitors-pages $(BENCH_ARGS))
bench-images: need-privileges
	$(BENCH) images $(BENCH_ARGS)
bench-runtime: need-privileges
	$(BENCH) runtime $(BENCH_ARGS)
bench-lifecycle: need-privileges
	$(if $(findstring ship-,$(BENCH_ARGS))$(findstring stack-,$(BENCH_ARGS))$(findstring change-,$(BENCH_ARGS)),,$(BENCH) lifecycle $(BENCH_ARGS))
	$(if $(findstring --case,$(subst --case stack-,,$(BENCH_ARGS))),,@$(MAKE) --no-print-directory bench-lifecycle-docker)
	$(if $(findstring --case,$(subst --case ship-,,$(BENCH_ARGS))),,@$(MAKE) --no-print-directory bench-lifecycle-ship)
	$(if $(findstring --case,$(subst --case change-,,$(BENCH_ARGS))),,@$(MAKE) --no-print-directory bench-lifecycle-changes)
	$(if $(findstring --case,$(BENCH_ARGS)),,@$(MAKE) --no-print-directory bench-lifecycle-compose)
.PHONY: bench-lifecycle-docker bench-lifecycle-compose bench-lifecycle-ship bench-lifecycle-changes
bench-lifecycle-docker bench-lifecycle-compose: need-privileges setup-test setup-long
	$(PYTHON) -m benchmarks $(@:bench-%=%) $(BENCH_ARGS)
bench-lifecycle-ship bench-lifecycle-changes: need-privileges setup-test
	$(PYTHON) -m benchmarks $(@:bench-%=%) $(BENCH_ARGS)
bench-netlink: need-privileges
	$(BENCH) netlink $(BENCH_ARGS)
.PHONY: bench-connections
bench-connections: need-privileges setup-test setup-long
	$(PYTHON) -m benchmarks connections $(BENCH_ARGS)
bench-dns: need-privileges
	$(BENCH) dns $(BENCH_ARGS)
bench-api: need-privileges
	$(BENCH) api $(BENCH_ARGS)
.PHONY: bench-failover
bench-failover: need-privileges setup-test
	PYTHONPATH=tests $(PYTHON) -m benchmarks.failover $(BENCH_ARGS)
.PHONY: bench-pushes
bench-pushes: need-privileges setup-long
	PYTHONPATH=tests $(PYTHON) -m benchmarks.pushes $(BENCH_ARGS)
.PHONY: bench-scaling
bench-scaling: need-privileges setup-test
	$(if $(findstring --case sites-,$(BENCH_ARGS)),,$(PYTHON) -m benchmarks scaling $(BENCH_ARGS))
	$(if $(findstring --case,$(subst --case sites-,,$(BENCH_ARGS))),,$(PYTHON) -m benchmarks scaling-sites $(BENCH_ARGS))
.PHONY: bench-operations
bench-operations: need-privileges
	$(BENCH) operations $(BENCH_ARGS)
bench-scheduler: need-privileges
	$(BENCH) scheduler $(BENCH_ARGS)
	$(if $(findstring --case,$(BENCH_ARGS)),,$(PYTHON) -m benchmarks scheduler-nodes $(BENCH_ARGS))
	$(if $(findstring --case,$(BENCH_ARGS)),,$(PYTHON) -m benchmarks scheduler-agents $(BENCH_ARGS))

fuzz: setup-test ## fuzz all parsers with libFuzzer, ASan and UBSan, two at a time, FUZZ_SECONDS (600) each
	@packaging/bootstrap.sh fuzz
	$(MAKE) -C csrc FUZZ=1 fuzz

soak: need-privileges setup-long setup-debian13 ## the data plane for half an hour under load, and under attacks
	$(PYTEST) -s $(SOAK_TESTS)

faults: need-privileges setup-long setup-debian13 ## inject faults under load, also at random into three servers, and write tests/FAULTS.md; SECONDS=60 FAILOVERS=5 shorten the run
	CLUSTER_SECONDS=$(SECONDS) CLUSTER_FAILOVERS=$(FAILOVERS) $(PYTEST) -q -s -m long $(FAULT_TESTS) --faults-page tests/FAULTS.md

DIST ?= dist
dist: setup-unit ## a wheel for Python 3.11 and every later one, and the source archive, into dist/
	rm -rf build/lib* build/bdist*
	$(PYTHON) -c 'from setuptools.build_meta import build_sdist; build_sdist("$(DIST)")' >build/dist.log
	$(PYTHON) -m pip wheel -q --no-build-isolation --no-deps -w $(DIST) .
	@ls $(DIST)/*

.PHONY: install
install: need-privileges ## compile this source into /opt/zlayer and start it as this machine's node, or upgrade the node
	@rm -rf build/install
	@$(PYTHON3) packaging/release/source.py build/install
	@sh build/install/install.sh

ARCH ?= amd64 arm64
# Where releases are published: install.sh and clients download from there. {version} in it is replaced. Empty: nowhere yet.
RELEASE_URL ?=
export RELEASE_URL
.PHONY: release
release: ## the suites of a release whose inputs have changed since they passed, and the archives, into dist/; ALL=1: every suite at its full size; FAILED=1: only the suites that failed; DRY_RUN=1: only list the suites; SINCE=COMMIT: list those that later changes concern; UNTESTED=1: only the archives; ARCH=amd64: only one
ifneq ($(DRY_RUN)$(SINCE),)
	@$(PYTHON3) tools/release_checks.py $(if $(ALL),--all) --dry-run --since '$(SINCE)'
else ifdef UNTESTED
	@$(CHECK_ROOT)
	@packaging/bootstrap.sh build release
	@packaging/release/build.sh $(ARCH)
else
	@$(CHECK_PRIVILEGES)
	@$(PYTHON3) tools/release_checks.py $(if $(ALL),--all) $(if $(FAILED),--failed)
endif

.PHONY: check-tag draft-release
check-tag: # fails unless TAG names this version
	@packaging/draft_release.sh --check-tag
draft-release: ## upload the files of `make release` as a draft release at GitHub; TAG=v1.2.3
	@packaging/draft_release.sh

dist-client: ## a wheel with only the command line, for laptops (macOS, Linux), into dist/; PYTHON3=python3.12: another Python
	@$(PYTHON3) -c 'import sys; sys.exit(sys.version_info < (3, 11) and "This needs Python 3.11 or later. Type: make dist-client PYTHON3=python3.11")'
	@$(PYTHON3) packaging/client.py dist

docs: setup-test ## regenerate the generated pages of docs/
	$(PYTHON) -m zlayer.spec.docs > docs/spec.md
	$(PYTHON) tools/errors_page.py > docs/errors.md
	$(PYTHON) -m zlayer.cli.docs > docs/cli.md
	$(PYTHON) -m zlayer.cli.settings.page > docs/settings.md
	$(PYTHON) -m zlayer.cli.docs first > zlayer/cli/first_page.py
	PYTHONPATH=tests $(PYTHON) -m rig.convert.differences
	$(PYTHON) -m benchmarks.page > benchmarks/FIGURES.md
	$(PYTHON) -m zlayer.node.dataplane.generate
	$(PYTHON) -m grpc_tools.protoc -I. --python_out=. --pyi_out=. zlayer/node/runtime/containerd/messages.proto \
	    zlayer/store/etcd/messages.proto

.PHONY: site
site: ## the docs as a site with search, into build/site
	@packaging/bootstrap.sh build site
	$(BUILD_SITE)
	@echo "To read it at http://127.0.0.1:8000/, type: python3 -m http.server -b 127.0.0.1 -d build/site"

pictures: need-privileges setup-long ## take the pictures in docs/pictures from a real node
	@PYTHONPATH=tests $(PYTHON) -m pictures

clean: ## remove all build results (not .venv)
	$(MAKE) -s -C csrc clean
	rm -rf build dist zlayer/_bin zlayer/native/*.so .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache *.egg-info
	rm -f .venv/native.sha256

CHECK_ROOT = [ "$$(id -u)" = 0 ] || { echo "This needs root: type 'sudo make $(firstword $(MAKECMDGOALS))'." >&2; exit 1; }
need-root:
	@$(CHECK_ROOT)

# Runs before the set-up, so with the system's Python.
CHECK_PRIVILEGES = $(PYTHON3) -B -m zlayer.base.privileges make $(firstword $(MAKECMDGOALS))
need-privileges:
	@command -v $(PYTHON3) >/dev/null || { echo "This needs Python: type 'apt-get install -y python3'." >&2; exit 1; }
	@$(CHECK_PRIVILEGES)
