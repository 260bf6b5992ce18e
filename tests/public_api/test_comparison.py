"""The comparison reports incompatible changes and no others, and recording cannot drop one."""

import sys
import types

import pytest

from tools.public_api import Declaration, breaks, declarations, describe, load, record

IMPORTS = """
from abc import ABC, abstractmethod
from collections.abc import Callable
from enum import Enum
from typing import Protocol
from msgspec import Struct
from zope.interface import Attribute, Interface
"""
PAGE = "| `sample` | `f` | a function |\n"


@pytest.fixture
def install(monkeypatch):
    def install(source):
        module = types.ModuleType("sample")
        monkeypatch.setitem(sys.modules, "sample", module)
        text = IMPORTS + source.replace(" >> ", "\n  ").replace(" // ", "\n")
        exec(compile(text, "sample", "exec", dont_inherit=True), vars(module))

    return install


@pytest.fixture
def compare(install):
    """Compare two versions of a module. In their text, ``>>`` starts an indented line and ``//`` an unindented one."""
    declared = [*(Declaration("sample", name) for name in ("f", "N", "Base")), Declaration("sample", "C", True, ("m",))]

    def compare(old, new):
        install(old)
        recorded = describe(declared)
        assert recorded
        install(new)
        return breaks(recorded, describe(declared))

    return compare


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("a, b", "a", "parameter b was removed or renamed"),
        ("a=1", "b=1", "parameter a was removed or renamed"),
        ("*, a=1", "**options", "parameter a was removed or renamed"),
        ("a, b, /", "a, /", "parameter b was removed or renamed"),
        ("a, b", "b, a", "parameter a moved"),
        ("a=1", "b=1, a=1", "parameter a moved"),
        ("a", "a, b", "new parameter b is required"),
        ("a", "a, *, b", "new parameter b is required"),
        ("a=1", "a", "parameter a lost its default"),
        ("*, a=1", "*, a", "parameter a lost its default"),
        ("a", "*, a", "parameter a became keyword-only"),
        ("a", "a, /", "parameter a became positional-only"),
        ("*, a", "a, /", "parameter a became positional-only"),
        ("*rest", "", "*rest was removed"),
        ("**options", "", "**options was removed"),
        ("*rest", "a=1, *rest", "parameter a takes an argument of *rest"),
    ],
)
def test_incompatible_parameters_are_reported(compare, old, new, reason):
    assert f"sample.f: {reason}" in compare(f"def f({old}): ...", f"def f({new}): ...")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("", "a=1, *rest, b=2, **options"),
        ("a", "a=1"),
        ("a=1", "a=2"),
        ("a: int", "a: int | str"),
        ("a, /", "b, /"),
        ("a, /", "a"),
        ("a, *, b", "a, b"),
        ("*, a, b", "*, b, a"),
        ("*rest, **options", "*args, a=1, **kwargs"),
    ],
)
def test_compatible_parameters_pass(compare, old, new):
    assert compare(f"def f({old}): ...", f"def f({new}): ...") == []


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("def f(): ...", "", "f: was removed"),
        ("def f(): ...", "async def f(): ...", "f: changed from function to async function"),
        ("N = 1", "N = 2", "N: its value changed from 1 to 2"),
        ("N = tuple[int, int]", "N = tuple[int]", "N: its value changed"),
        ("class C: >> def m(self): ...", "class C: ...", "C.m: was removed"),
        ("class C: >> def m(self, a): ...", "class C: >> def m(self): ...", "C.m: parameter a was removed"),
        ("class C: >> async def m(self): ...", "class C: >> def m(self): ...", "C.m: changed from async method to method"),
        ("class C: >> def m(self): ...", "class C: >> m = property()", "C.m: changed from method to attribute"),
        ("class C: >> m = classmethod(lambda cls: 1)", "class C: >> def m(self): ...", "C.m: changed from class method"),
        ("class C: >> def __init__(self): self.m = 1", "class C: >> def __init__(self): self._m = 1", "C.m: was removed"),
        ("class C: ...", "class C: >> def __init__(self, a): ...", "C: new parameter a is required"),
        ("class C(Struct): m: int; n: int", "class C(Struct): n: int; m: int", "C: parameter m moved"),
        (
            "class C: m: Callable[[dict[int, int]], int]",
            "class C: m: Callable[[int, int], int]",
            "C.m: is no longer a Callable with 1",
        ),
        ("class C: m: 'Callable[[], int]'", "class C: m: 'int'", "C.m: is no longer a Callable with 0"),
        ("class C(KeyError): ...", "class C(Exception): ...", "C: no longer derives from KeyError"),
        ("class Base: ... // class C(Base): ...", "class Base: ... // class C: ...", "C: no longer derives from Base"),
        ("class C(Exception): ...", "class C(Exception): >> def __init__(self, a): ...", "C: *args was removed"),
        ("class C(Enum): A = 1; B = 2", "class C(Enum): A = 1", "C.B: was removed"),
        ("class C(Enum): A = 1", "class C(Enum): A = 2", "C.A: its value changed from 1 to 2"),
        ("class C(Interface): ...", "class C(Interface): >> def n(): ...", "C: implementations now need n"),
        ("class C(Interface): ...", "class C(Interface): n = Attribute('')", "C: implementations now need n"),
        ("class C(Interface): ...", "class B(Interface): >> def n(): ... // class C(B): ...", "C: implementations now need n"),
        ("class C(Interface): >> def n(): ...", "class C(Interface): ...", "C.n: was removed"),
        ("class C(Interface): >> def n(a): ...", "class C(Interface): >> def n(a, b=1): ...", "C.n: implementations take (a)"),
        ("class N(Protocol): ...", "class N(Protocol): >> def n(self): ...", "N: implementations now need n"),
        ("class N(Protocol): ...", "class N(Protocol): n: int", "N: implementations now need n"),
        ("class N(Protocol): >> def n(self): ...", "class N(Protocol): >> def n(self, a=1): ...", "N.n: implementations take ()"),
        ("class C(ABC): ...", "class C(ABC): n = abstractmethod(lambda self: 1)", "C: implementations now need n"),
    ],
)
def test_incompatible_changes_are_reported(compare, old, new, reason):
    assert any(line.startswith(f"sample.{reason}") for line in compare(old, new))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("def f(): ...", "def f(): ... // N = 1"),
        ("def f(a): ...", "def g(a): ... // f = g"),
        ("class C: >> def internal(self): ...", "class C: >> def m(self): ..."),
        ("class C: >> def m(self): ...", "class B: >> def m(self): ... // class C(B): ..."),
        ("class C: >> def __init__(self): self.m = 1", "class C: m = property()"),
        ("class C(Struct): m: int", "class C(Struct): m: int; n: int = 0"),
        ("class N(Struct): m: int", "class N(Struct): n: int; m: int"),
        ("class C(Exception): ...", "class C(KeyError): ..."),
        ("class C(Enum): A = 1", "class C(Enum): B = 2; A = 1"),
        ("class C: m: Callable[[int], int]", "class C: m: 'Callable[[tuple[int, list[int]]], int]'"),
    ],
)
def test_compatible_changes_pass(compare, old, new):
    assert compare(old, new) == []


def test_a_page_declares_names_constructors_and_members():
    page = "| module | names |\n| `a.b` | `f`, `C()` | see `g` |\n\n| `C` | `m`, `n` |\n"
    assert declarations(page) == [Declaration("a.b", "f"), Declaration("a.b", "C", True, ("m", "n"))]


@pytest.mark.parametrize("page", ["| `a` | `f` and others |", "| `a` | `f(x)` |", "| `C` | `m` |"])
def test_a_row_that_would_be_ignored_is_an_error(page):
    with pytest.raises(ValueError, match="row"):
        declarations(page)


@pytest.fixture
def files(tmp_path, install):
    """A page that declares ``f(a)``, and its snapshot."""
    page, snapshot = tmp_path / "page.md", tmp_path / "snapshot.json"
    page.write_text(PAGE)
    snapshot.write_text("{}")
    install("def f(a): ...")
    assert record(page, snapshot) == []
    return page, snapshot


def test_additions_are_recorded(files, install):
    page, snapshot = files
    page.write_text(PAGE.replace("`f`", "`f`, `g`"))
    install("def f(a, b=1): ... // def g(): ...")
    assert record(page, snapshot) == []
    assert {name: entry.parameters for name, entry in load(snapshot).items()} == {"sample.f": "a, b=", "sample.g": ""}


@pytest.mark.parametrize(
    ("text", "source", "reason"),
    [
        (PAGE, "def f(): ...", "sample.f: parameter a was removed or renamed"),
        ("", "def f(a): ...", "sample.f: was removed from the code or from the page"),
        (PAGE + "| `sample` | `g` |", "def f(a): ...", "sample.g: is declared, but does not exist"),
        (PAGE + "| `no_such.module` | `g` |", "def f(a): ...", "no_such.module.g: is declared, but does not exist"),
    ],
)
def test_recording_refuses_breaks_and_unknown_names(files, install, text, source, reason):
    page, snapshot = files
    before = snapshot.read_text()
    page.write_text(text)
    install(source)
    assert record(page, snapshot) == [reason]
    assert snapshot.read_text() == before


def test_recording_does_not_start_again_from_a_deleted_snapshot(files):
    page, snapshot = files
    snapshot.unlink()
    with pytest.raises(FileNotFoundError):
        record(page, snapshot)
