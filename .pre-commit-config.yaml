# The checks of `make lint` that take seconds, before each commit. CI runs all of them.
repos:
  - repo: local
    hooks:
      - id: clang-format
        name: clang-format
        entry: tools/format.sh --check
        language: system
        pass_filenames: false
        types_or: [c]
      - id: black
        name: black
        entry: tests/python -m black --config tools/black.toml --check
        language: system
        files: \.py$
      - id: pyflakes
        name: pyflakes
        entry: tests/python -m pyflakes
        language: system
        files: \.py$
      - id: layers
        name: layers
        entry: python3 tools/check_layers.py
        language: system
        pass_filenames: false
      - id: tidy
        name: banned calls, file comments, READMEs
        entry: python3 tools/check_tidy.py
        language: system
        pass_filenames: false
      - id: shellcheck
        name: shellcheck
        entry: shellcheck
        language: system
        types: [shell]
      - id: codespell
        name: codespell
        entry: tests/python -m codespell_lib -I tools/codespell-words.txt
        language: system
        types: [text]
