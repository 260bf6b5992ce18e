"""`pydoc hypercache.x.y` explains every module: its classes are made of names that are there when it runs."""

import subprocess
import sys

import pytest

EXPLAIN = """
import pydoc
from importlib import import_module
from pkgutil import walk_packages

# It insists on being the first.
import hypercache.testing.few_slots

for module in walk_packages(hypercache.__path__, "hypercache."):
    try:
        pydoc.render_doc(import_module(module.name))
    except (Exception, SystemExit) as error:
        print(f"{module.name}: {error!r}")
"""


@pytest.mark.slow
def test_every_module_can_be_explained() -> None:
    done = subprocess.run([sys.executable, "-c", EXPLAIN], capture_output=True, text=True, check=True)
    assert done.stdout == ""
