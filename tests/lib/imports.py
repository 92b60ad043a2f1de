"""Imports of code that a test has generated or installed, and that therefore is not on the import path."""

import importlib.machinery
import importlib.util
import sys


def load(folder, name):
    """Import the top-level module or package `name` from `folder`, and return it. Later imports find it by its name."""
    spec = importlib.machinery.PathFinder.find_spec(name, [folder])
    if spec is None:
        raise ModuleNotFoundError(f"{folder} has no module {name}", name=name)

    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
