# Fuzzes every night with new random seeds; ci.yml always uses the same one. Each run continues with the inputs that
# earlier runs found. After a failure, the artifact has the input and the logs, which name the seeds.
name: fuzz
on:
  schedule:
    - cron: "43 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  fuzz:
    runs-on: ubuntu-latest
    container: debian:12
    timeout-minutes: 90
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends make git ca-certificates
      - uses: actions/checkout@v4
      - name: the checkout belongs to another user than the container's
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v4
        with:
          path: build-fuzz/fuzz-corpus
          key: fuzz-corpus-${{ github.run_id }}
          restore-keys: fuzz-corpus-
      - run: make fuzz FUZZ_S=300 STRICT=ON
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-findings
          path: |
            build-fuzz/fuzz-found
            build-fuzz/fuzz-*.log
