# The same checks as .ci/run, one job a step.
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
    container: debian:12
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        step: [test, slow, lint, sanitizers, tsan, fuzz]
    steps:
      - name: make and git, all that a bare machine is expected to have
        run: apt-get update && apt-get install -y --no-install-recommends make git ca-certificates
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # lint compares with the commit in docs/TESTING.md
      - name: the checkout belongs to another user than the container's
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.step }}
