# A security scan of the C and Python code, weekly and on every change.
name: security
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1"
permissions:
  contents: read
  security-events: write
jobs:
  codeql:
    runs-on: ubuntu-latest
    container: debian:12 # it has the libraries of all plugins
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        include:
          - language: c-cpp
            build: manual
          - language: python
            build: none
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends make git ca-certificates python3
      - uses: actions/checkout@v4
      - uses: github/codeql-action/init@v3
        with:
          languages: ${{ matrix.language }}
          build-mode: ${{ matrix.build }}
          queries: security-extended
      - if: matrix.build == 'manual'
        run: make build
      - uses: github/codeql-action/analyze@v3
