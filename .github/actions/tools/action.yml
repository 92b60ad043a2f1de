# Puts the compiler, CMake and Python on the PATH of a job's later steps. The job's container needs bash and git.
name: tools
description: Install GCC, CMake and Python with tools/toolchain.sh
runs:
  using: composite
  steps:
    - name: the checkout belongs to another user than the container's
      shell: bash
      run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
    - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
      with:
        init-shell: none
        generate-run-shell: false
        post-cleanup: none
    - shell: bash
      run: |
        tools/toolchain.sh install /opt/streamit-tools python
        echo /opt/streamit-tools/bin >> "$GITHUB_PATH"
