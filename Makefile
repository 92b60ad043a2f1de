# Every target first installs the Debian packages that it needs, if any are missing. CMake and Ninja do the building.

BUILD     ?= build
CONFIG    ?= etc/standalone.cfg
PREFIX    ?= /usr/local
DESTDIR   ?=
JOBS      ?= $(shell nproc 2>/dev/null || echo 2)
# Most tests wait more than they compute, so three run on each core.
TEST_JOBS ?= $(shell echo $$((3 * $(JOBS))))
# Extra arguments for cmake, e.g. CMAKE_ARGS=-DSTREAMIT_ASAN=ON (give BUILD a folder of its own then).
CMAKE_ARGS ?=
# STRICT=ON, as in the gates: warnings are errors, and no plugin may be left out. A build folder keeps the value until
# it gets another.
STRICT    ?=
# Seconds of each fuzzer.
FUZZ_S    ?= 60
# Seeds of `make chaos`.
SEEDS      ?= 20
FIRST_SEED ?= 1
# Its clients: libstreamit (grpc), librdkafka (kafka), or both in turn.
CLIENTS    ?= grpc kafka
# Parts of `make test-full`, e.g. PARTS='sim fuzz'; all by default. docs/TESTING.md lists them.
PARTS      ?=
# Areas, classes or methods for `make test-kafka-suite`, e.g. TESTS='rules FetchRequestTest'; all by default.
TESTS      ?=
# Duration and seed of `make soak`. A run has each kind of event at least once, which takes about 9 minutes.
SOAK_MINUTES ?= 45
SOAK_SEED    ?= 1
# Extra arguments for bench/run.py, e.g. BENCH_ARGS='--dir /data --priority'.
BENCH_ARGS ?=
# Extra arguments for ctest, e.g. CTEST_ARGS='-R roundtrip'.
CTEST_ARGS ?=

# Without this, ctest would first build what any of the tests needs.
export STREAMIT_TESTS_BUILT := 1

.DEFAULT_GOAL := help
.PHONY: help build build-all build-asan build-faults run test test-slow test-asan test-tsan test-full test-extra test-kafka-suite fuzz demo demo-site chaos soak bench bench-storage \
        coverage lint analyze format docs install dist wheel deb clean configure deps-build deps-clients deps-deb deps-python deps-test deps-slow deps-s3 deps-bench deps-lint

CONFIGURE := $(or $(CMAKE),cmake) -S . -G Ninja --log-level=WARNING $(if $(STRICT),-DSTREAMIT_STRICT=$(STRICT))

# $(call variant,NAME,OPTIONS,TARGET): configure the folder build-NAME with these options of CMake, and build the target
# in it.
variant = $(CONFIGURE) -B $(BUILD)-$(1) $(2) > /dev/null && ninja -C $(BUILD)-$(1) -j $(JOBS) $(3)

help: ## this list
	@echo "StreamIt: make TARGET (times are for 2 cores)"
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)$$/  \1\t\2/p' Makefile | expand -t 20

build: configure ## build the programs and plugins into build/
	@ninja -C $(BUILD) -j $(JOBS) programs
	@cat $(BUILD)/left-out.txt

build-all: deps-test build ## also build the tests and benchmarks (part of `make test`)
	@ninja -C $(BUILD) -j $(JOBS)

build-asan: deps-test ## build everything with AddressSanitizer, UBSan and fault points (part of `make test-slow`)
	@$(call variant,asan,-DSTREAMIT_ASAN=ON -DSTREAMIT_UBSAN=ON -DSTREAMIT_FAULTS=ON,all)

# With fault points, at which tests kill the daemon. Never install this build.
build-faults: deps-build ## build a daemon and the simulation with fault points (part of `make test-full`)
	@$(call variant,faults,-DSTREAMIT_FAULTS=ON,node sim_cluster)

# The example gets the HTTP services, and its console may act unless that plugin was removed. Another file decides for
# itself.
ifeq ($(CONFIG),etc/standalone.cfg)
run: EXTRAS = --http-services $(shell grep -q '^ *metrics_prom' $(CONFIG) && echo --set plugins.metrics_prom.console_actions=true)
endif
run: configure ## build and run a node (CONFIG=etc/standalone.cfg)
	@ninja -C $(BUILD) -j $(JOBS) node streamit
	@cat $(BUILD)/left-out.txt
	@exec $(BUILD)/bin/streamitd --config $(CONFIG) $(EXTRAS) --first-steps

test: build-all ## build everything, and run the quick tests (2 to 5 min, and 7 for the first build)
	@ctest --test-dir $(BUILD) -LE '^slow$$' -j $(TEST_JOBS) --output-on-failure $(CTEST_ARGS)
	@tools/skipped.py $(BUILD)

# A test with the label `release` does not exist in the build with sanitizers. These tests leave much of the processor
# idle, so that build runs beside them.
test-slow: deps-slow build-all ## run the slow tests, and most tests with sanitizers (25 to 50 min, plus the builds)
	@nice -n 19 $(MAKE) --no-print-directory build-asan > $(BUILD)/build-asan.log 2>&1 & \
	    ctest --test-dir $(BUILD) -L '^slow$$' -L '^release$$' -j $(TEST_JOBS) --output-on-failure $(CTEST_ARGS); \
	    status=$$?; wait $$! || { grep -v '^\[' $(BUILD)/build-asan.log; exit 1; }; exit $$status
	@STREAMIT_RELEASE_CLI=$(abspath $(BUILD))/bin/streamit \
	    ctest --test-dir $(BUILD)-asan -LE '^heavy$$' -j $(TEST_JOBS) --output-on-failure $(CTEST_ARGS)
	@tools/skipped.py $(BUILD) $(BUILD)-asan

test-asan: deps-slow build-asan ## run the heaviest scripts with sanitizers too (part of `make test-full`)
	@ctest --test-dir $(BUILD)-asan -L '^heavy$$' -j $(TEST_JOBS) --output-on-failure $(CTEST_ARGS)
	@tools/skipped.py $(BUILD)-asan

# The memory map of ThreadSanitizer needs addresses that are not random.
test-tsan: deps-test ## run the tests that have threads with ThreadSanitizer
	@$(call variant,tsan,-DSTREAMIT_TSAN=ON,all)
	@$$(setarch -R true 2> /dev/null && echo setarch -R) \
	    ctest --test-dir $(BUILD)-tsan -L '^(unit|threads)$$' -LE '^one_thread$$' -j $$((2 * $(JOBS))) --output-on-failure $(CTEST_ARGS)
	@tools/skipped.py $(BUILD)-tsan

# The long versions compute and write much more, so only one runs on each core. The lock lets several shells run
# parts in one tree.
test-full: ## run the long tests, the static analyzer and the fuzzers, or continue them (PARTS='sim fuzz')
	@tools/require.sh python3 && tools/full_suite.py $(BUILD) --check $(PARTS)
	@flock -o Makefile $(MAKE) --no-print-directory deps-slow deps-s3 deps-lint build-all build-faults
	@tools/full_suite.py $(BUILD) --jobs $(JOBS) $(PARTS)

test-extra: deps-clients build-all deps-slow deps-s3 deps-deb ## run the tests of images, packages, Debian 13, kernels, arm64, Go, Kafka's tools, S3 servers
	@tools/install-deps.sh extra
	@tools/install-deps.sh arm64 || echo "test-extra: continues without arm64"
	@ctest --test-dir $(BUILD) -C extra -L '^extra$$' --output-on-failure -V $(CTEST_ARGS)
	@tools/skipped.py $(BUILD)

test-kafka-suite: deps-python build ## run Apache Kafka's own integration tests against real nodes, or continue them (TESTS=admin)
	@tools/require.sh java mvn
	@tools/install-deps.sh kafka
	@set -f; STREAMIT_BUILD=$(BUILD) tests/kafka/suite/run.py --jobs $(TEST_JOBS) $(TESTS)

# Counters add up, so those of the last run are deleted first. A failed test does not prevent the report.
coverage: deps-test deps-slow ## run the quick and slow tests, and report the lines and branches that ran, by folder
	@export GCOV_ERROR_FILE=/dev/null; $(call variant,coverage,-DSTREAMIT_COVERAGE=ON -DSTREAMIT_FAULTS=ON,all)
	@find $(BUILD)-coverage -name '*.gcda' -delete
	@ctest --test-dir $(BUILD)-coverage -j $(TEST_JOBS) --output-on-failure $(CTEST_ARGS); \
	    status=$$?; tools/coverage.py $(BUILD)-coverage && exit $$status

# Built with clang, libFuzzer, AddressSanitizer and UBSan.
fuzz: deps-build deps-lint ## run the fuzzers, FUZZ_S=60 seconds each
	@$(call variant,fuzz,-DCMAKE_C_COMPILER=clang-22 -DCMAKE_CXX_COMPILER=clang++-22 -DSTREAMIT_FUZZ=ON,fuzzers)
	@tests/fuzz/run.sh $(BUILD)-fuzz $(FUZZ_S)

demo: deps-python build ## kill nodes of a cluster under load: no record is lost (1 min, plus the build)
	@STREAMIT_BUILD=$(BUILD) tools/demo.py

demo-site: deps-python build ## cut the link of a remote site, and see it catch up (30 s, plus the build)
	@STREAMIT_BUILD=$(BUILD) tools/demo_site.py

chaos: build-all ## random faults on three nodes (SEEDS=20, FIRST_SEED=1, CLIENTS='grpc kafka')
	@for clients in $(CLIENTS); do \
	    STREAMIT_BUILD=$(BUILD) STREAMIT_CLIENTS=$$clients STREAMIT_SEEDS=$(SEEDS) STREAMIT_FIRST_SEED=$(FIRST_SEED) \
	    tests/chaos/test_cluster.py || exit; done

soak: build-all ## six nodes with all features, under load and faults (SOAK_MINUTES=45, SOAK_SEED=1)
	@STREAMIT_BUILD=$(BUILD) tests/chaos/soak/run.py --minutes $(SOAK_MINUTES) --seed $(SOAK_SEED)

# Other systems and perf are optional: without them their rows say so.
bench: build-all deps-bench ## measure speed (32 min, or 3 with BENCH_QUICK=1, plus the build)
	@bench/run.py $(BUILD) --write $(BENCH_ARGS)

bench-storage: build-all ## measure the storage engine alone
	@bench/storage.py $(BUILD) --write

lint: build-all deps-lint ## check format, layers, scripts, spelling; clang-tidy on changed files (LINT=all: on all)
	@tools/lint.sh $(BUILD)

analyze: build-all deps-lint ## run the static analyzer on changed files (LINT=all: on all)
	@tools/lint.sh $(BUILD) analyze

format: deps-lint ## format the C and Python files
	@tools/format.sh
	@git ls-files -z '*.py' | xargs -0 tests/python -m black --config tools/black.toml --quiet

docs: deps-python build ## build the documentation as a site with search, into build/site/
	@tools/install-deps.sh docs
	@tools/site/build.py $(BUILD) $(BUILD)/site
	@echo "To read it at http://127.0.0.1:8000/, run: python3 -m http.server -b 127.0.0.1 -d $(BUILD)/site"

install: build ## install to PREFIX (/usr/local), below DESTDIR
	@DESTDIR='$(DESTDIR)' cmake --install $(BUILD) --prefix '$(PREFIX)'

dist: deps-python build ## build an archive that runs without installation, into build/dist/
	@tools/install-deps.sh dist
	@tools/dist.sh $(BUILD)

wheel: deps-python build ## build a Python wheel with a node and pytest fixtures, into build/dist/
	@tools/install-deps.sh dist
	@tools/dist.sh --wheel $(BUILD)

deb: deps-deb build ## build Debian packages into build/deb/
	@tools/deb.sh $(BUILD)

clean: ## remove the build folders
	rm -rf build-python $(BUILD) $(addprefix $(BUILD)-,arm64 asan coverage faults fuzz previous tsan)

# These would install packages before anything has checked the compiler.
.PHONY: toolchain
deps-python deps-slow test-full: toolchain
toolchain:
	@tools/toolchain.sh check

deps-build:
	@tools/install-deps.sh build

deps-python:
	@tools/require.sh python3

deps-deb:
	@tools/install-deps.sh build deb

# lz4 for Python is compiled, so the packages come before the environment.
deps-test: deps-python
	@tools/install-deps.sh build test
	@tools/python-env.sh

deps-slow:
	@tools/install-deps.sh slow dist docs

deps-s3:
	@tools/install-deps.sh s3

deps-clients:
	@tools/require.sh java mvn go node

deps-bench:
	@tools/install-deps.sh bench && tools/require.sh java mvn go || echo "bench: continues without them"

deps-lint: deps-python
	@tools/install-deps.sh lint

# CMake runs each time, so that it finds a library or compiler that was installed since its last run.
configure: deps-build
	@$(CONFIGURE) -B $(BUILD) $(CMAKE_ARGS) > /dev/null
