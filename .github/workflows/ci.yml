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
    container:
      image: ${{ matrix.system }}
      options: --init --privileged # tests that mount file systems or make namespaces are skipped otherwise
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        target: [test, lint, test-slow, test-asan, test-tsan, analyze, fuzz FUZZ_S=10 FUZZ_SEED=1]
        system: ["debian:12"]
        include:
          - {target: test, system: "debian:13"}
    steps:
      - name: make and git, which a bare machine lacks
        run: apt-get update && apt-get install -y --no-install-recommends make git ca-certificates
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          fetch-depth: 0 # lint compares with the commit in tools/lint-baseline.txt
      - uses: ./.github/actions/tools
      - run: make ${{ matrix.target }} STRICT=ON
