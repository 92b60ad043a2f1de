# Every target first installs the Debian packages that it needs, if any are missing. CMake and Ninja do the building.

BUILD     ?= build
FAULTS    ?= $(BUILD)-faults
CONFIG    ?= etc/standalone.cfg
PREFIX    ?= /usr/local
DESTDIR   ?=
JOBS      ?= $(shell nproc 2>/dev/null || echo 2)
# Most tests wait more than they compute, so three run on each core.
TEST_JOBS ?= $(shell echo $$((3 * $(JOBS))))
# Extra arguments for cmake, e.g. CMAKE_ARGS=-DSTREAMIT_ASAN=ON (give BUILD a folder of its own then).
CMAKE_ARGS ?=
# Seconds of each fuzzer.
FUZZ_S    ?= 60
# Seeds of `make chaos`.
SEEDS      ?= 20
FIRST_SEED ?= 1
# Its clients: libstreamit (grpc), librdkafka (kafka), or both in turn.
CLIENTS    ?= grpc kafka
# Extra arguments for bench/run.py, e.g. BENCH_ARGS='--dir /data --priority'.
BENCH_ARGS ?=
# Extra arguments for ctest, e.g. CTEST_ARGS='-R roundtrip'.
CTEST_ARGS ?=

# A CMakeLists.txt that appears is picked up by a new configure run, even before the build system knows of it.
LISTS := $(shell find CMakeLists.txt cmake sdk lib kernel conformance proto broker plugins daemon client cli bench tests \
           \( -name CMakeLists.txt -o -name '*.cmake' \) 2>/dev/null)

.DEFAULT_GOAL := help
.PHONY: help build build-all build-faults run test test-slow test-full test-extra fuzz demo chaos bench bench-storage lint format install deb clean \
        deps-build deps-deb deps-python deps-test deps-slow deps-bench deps-lint

help: ## this list
	@echo "StreamIt: make TARGET"
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)$$/  \1\t\2/p' Makefile | expand -t 17

build: deps-build $(BUILD)/build.ninja ## build the programs and plugins into build/
	@ninja -C $(BUILD) -j $(JOBS) programs

# CMake runs again because it looks for a C++ compiler, which only tests need.
build-all: deps-test build ## also build the tests and benchmarks (part of `make test`)
	@cmake $(BUILD) > /dev/null
	@ninja -C $(BUILD) -j $(JOBS)

# With fault points, at which tests kill the daemon. Never install this build.
build-faults: deps-build ## build a daemon with fault points (part of `make test`)
	@test -e $(FAULTS)/build.ninja || cmake -S . -B $(FAULTS) -G Ninja -DSTREAMIT_FAULTS=ON > /dev/null
	@ninja -C $(FAULTS) -j $(JOBS) node

run: deps-build $(BUILD)/build.ninja ## build and run a node (CONFIG=etc/standalone.cfg)
	@ninja -C $(BUILD) -j $(JOBS) node streamit
	@exec $(BUILD)/bin/streamitd --config $(CONFIG) --first-steps

test: build-all build-faults ## build everything, and run the quick tests (9 min)
	@ctest --test-dir $(BUILD) -LE '^slow$$' -j $(TEST_JOBS) --output-on-failure $(CTEST_ARGS)

test-slow: deps-slow build-all build-faults ## run the tests that `make test` leaves to .ci/run
	@ctest --test-dir $(BUILD) -L '^slow$$' -j $(TEST_JOBS) --output-on-failure $(CTEST_ARGS)

# The long versions compute and write much more, so only one runs on each core. With CTEST_ARGS, only ctest runs.
test-full: deps-slow build-all build-faults ## run all tests at length with new seeds, the static analyzer, the fuzzers
	@STREAMIT_TEST_FULL=1 ctest --test-dir $(BUILD) -C full -j $(JOBS) --output-on-failure $(CTEST_ARGS)
ifeq ($(CTEST_ARGS),)
	@ANALYZE=all $(MAKE) --no-print-directory lint
	@$(MAKE) --no-print-directory fuzz
endif

test-extra: build-all deps-deb ## run the tests of images, packages, Go, Kafka's tools, S3 servers
	@tools/install-deps.sh extra
	@ctest --test-dir $(BUILD) -C extra -L '^extra$$' --output-on-failure -V $(CTEST_ARGS)

# Built with clang, libFuzzer, AddressSanitizer and UBSan.
fuzz: deps-build deps-lint ## run the fuzzers, FUZZ_S=60 seconds each
	@test -e build-fuzz/build.ninja || CC=clang cmake -S . -B build-fuzz -G Ninja -DSTREAMIT_FUZZ=ON > /dev/null
	@ninja -C build-fuzz -j $(JOBS) fuzzers
	@tests/fuzz/run.sh build-fuzz $(FUZZ_S)

demo: build deps-python ## kill nodes of a cluster under load: no record is lost (1 min)
	@STREAMIT_BUILD=$(BUILD) tools/demo.py

chaos: build-all ## random faults on three nodes (SEEDS=20, FIRST_SEED=1, CLIENTS='grpc kafka')
	@for clients in $(CLIENTS); do \
	    STREAMIT_BUILD=$(BUILD) STREAMIT_CLIENTS=$$clients STREAMIT_SEEDS=$(SEEDS) STREAMIT_FIRST_SEED=$(FIRST_SEED) \
	    tests/chaos/test_cluster.py || exit; done

# Other systems and perf are optional: without them their rows say so.
bench: build-all deps-bench ## measure speed (15 min; BENCH_QUICK=1: 2 min)
	@bench/run.py $(BUILD) --write $(BENCH_ARGS)

bench-storage: build-all ## measure the storage engine alone
	@bench/storage.py $(BUILD) --write

lint: build-all deps-lint ## check format, clang-tidy, layers, scripts, spelling
	@tools/lint.sh $(BUILD)

format: deps-lint ## format the C files
	@git ls-files -z '*.c' '*.h' | xargs -0 clang-format -i

install: build ## install to PREFIX (/usr/local), below DESTDIR
	@DESTDIR='$(DESTDIR)' cmake --install $(BUILD) --prefix '$(PREFIX)'

deb: deps-deb build ## build Debian packages into build/deb/
	@tools/deb.sh $(BUILD)

clean: ## remove build/, build-faults/ and build-fuzz/
	rm -rf $(BUILD) $(FAULTS) build-fuzz

deps-build:
	@tools/install-deps.sh build

deps-python:
	@tools/install-deps.sh python

deps-deb:
	@tools/install-deps.sh build deb

deps-test:
	@tools/install-deps.sh build test

deps-slow:
	@tools/install-deps.sh slow

deps-bench:
	@tools/install-deps.sh bench || echo "bench: continues without them"

deps-lint:
	@tools/install-deps.sh lint

$(BUILD)/build.ninja: $(LISTS) | deps-build
	@cmake -S . -B $(BUILD) -G Ninja $(CMAKE_ARGS)
	@touch $@
