"""Every module, name, member and signature of each release still exists. CONTRIBUTING.md says how to keep one."""

from __future__ import annotations

import os
import subprocess
import sys
from types import ModuleType

import pytest

from tools.public_api import ROOT
from tools.python_surface import RECORDS, breaks, describe_module

RELEASED = """
LIMIT = 1
def join(left, right, *, separator=""): ...
class Queue:
    def __init__(self, size, name=""):
        self.items = []
    def push(self, item): ...
"""


def module_of(source, path, monkeypatch):
    path.write_text(source)
    module = ModuleType("hypercache.sample")
    module.__file__ = str(path)
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(source, vars(module))
    return module


@pytest.mark.slow
def test_python_surface_of_every_release_is_kept():
    command, environment = [sys.executable, "-m", "tools.python_surface"], {**os.environ, "HYPERCACHE_PURE": "1"}
    lines = subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    lost = set((RECORDS / "lost.txt").read_text().splitlines()[1:])
    assert [line for line in lines if line.partition(": ")[0] not in lost] == []
    assert lost - {line.partition(": ")[0] for line in lines} == set(), "these work again: delete their lines in lost.txt"


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("LIMIT", "MAXIMUM", ["LIMIT: is gone"]),
        ("self.items", "self._items", ["Queue.items: is gone"]),
        ("push", "append", ["Queue.push: is gone"]),
        ("left, right", "right, left", ["join: parameter left moved", "join: parameter right moved"]),
        ("size, name", "size, fair=True, name", ["Queue: parameter name moved"]),
        ("self, item", "self, item, urgent", ["Queue.push: new parameter urgent is required"]),
        ('separator=""', "separator", ["join: parameter separator lost its default"]),
        ("self, item", "self, item, urgent=False", []),
        ('*, separator=""', "**options", []),
    ],
)
def test_comparison_finds_each_kind_of_break(old, new, expected, tmp_path, monkeypatch):
    recorded = dict(describe_module(module_of(RELEASED, tmp_path / "old.py", monkeypatch)))
    module_of(RELEASED.replace(old, new), tmp_path / "new.py", monkeypatch)
    assert list(breaks({"hypercache.sample": recorded})) == [f"hypercache.sample:{line}" for line in expected]


def test_comparison_finds_a_missing_module():
    assert list(breaks({"hypercache.nothing": {}})) == ["hypercache.nothing: No module named 'hypercache.nothing'"]
