# The steps of .ci/run, and ThreadSanitizer, the static analyzer and the fuzzers. Each is a job.
name: ci
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-latest
    container: ${{ matrix.system }}
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        target: [test, lint, test-slow, test-tsan, analyze, fuzz FUZZ_S=10 FUZZ_SEED=1]
        system: ["debian:12"]
        include:
          - {target: test, system: "debian:13"}
    steps:
      - name: make and git, all that a bare machine is expected to have
        run: apt-get update && apt-get install -y --no-install-recommends make git ca-certificates
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # lint compares with the commit in tools/lint-baseline.txt
      - name: the checkout belongs to another user than the container's
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make ${{ matrix.target }} STRICT=ON
