"""The declared API is compatible with its snapshot, and the examples use nothing else."""

import ast
import re

import pytest

from tests.documentation.pages import blocks_of, pages
from tools.public_api import PAGE, ROOT, breaks, declarations, describe, load, missing

DECLARED = declarations(PAGE.read_text())
IMPORT = re.compile(r"^[ >]*(from hypercache\b\S* import (?:\([^)]*\)|.*)|import hypercache\b.*)", re.MULTILINE)


def examples() -> dict[str, str]:
    """Return the code that users learn from, by place. The pages on internals are for contributors."""
    files = [*(ROOT / "examples").glob("*.py"), *(ROOT / "examples").glob("*/src/**/*.py")]
    files += [*(ROOT / "hypercache/filters").glob("*.py"), *(ROOT / "hypercache/plugins").glob("bundled_*.py")]
    files += (ROOT / "hypercache/json_documents").glob("*.py")
    files += (ROOT / "hypercache/search").rglob("*.py")
    blocks = [block for page in pages() if page.parent.name != "internals" for block in blocks_of(page)]
    return {str(file.relative_to(ROOT)): file.read_text() for file in files} | {block.place: block.text for block in blocks}


def undeclared_imports(code: str) -> set[str]:
    imported = set()
    for statement in IMPORT.findall(code):
        (node,) = ast.parse(statement).body
        prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
        imported |= {prefix + alias.name for alias in node.names}
    # The bundled plug-ins import their own modules.
    own = ("hypercache.filters.", "hypercache.json_documents.", "hypercache.search.")
    return {path for path in imported if not path.startswith(own)} - {each.path for each in DECLARED}


def undeclared_members(code: str) -> set[str]:
    """Return the undeclared members that functions use of parameters that are annotated with a declared class."""
    members = {each.name: each.members for each in DECLARED if each.members}
    used = set()
    for function in ast.walk(ast.parse(code)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            classes = {each.arg: each.annotation.id for each in function.args.args if isinstance(each.annotation, ast.Name)}
            attributes = [
                node for node in ast.walk(function) if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name)
            ]
            used |= {(classes.get(node.value.id), node.attr) for node in attributes}
    return {f"{cls}.{member}" for cls, member in used if cls in members and member not in members[cls]}


def test_no_recorded_name_has_changed_incompatibly() -> None:
    assert breaks(load(), describe(DECLARED)) == []


def test_every_declared_name_is_recorded() -> None:
    recorded = load()
    assert missing(DECLARED, recorded) == [], "run tools/public_api.py"
    assert [each.path for each in DECLARED if each.constructed and recorded[each.path].parameters is None] == []


def test_examples_import_only_declared_names() -> None:
    code = examples()
    assert sum(bool(IMPORT.search(text)) for text in code.values()) > 30
    assert {place: names for place, text in code.items() if (names := undeclared_imports(text))} == {}


@pytest.mark.medium
def test_example_plugins_use_only_declared_members() -> None:
    files = {place: text for place, text in examples().items() if place.endswith(".py")}
    assert {place: names for place, text in files.items() if (names := undeclared_members(text))} == {}


def test_undeclared_uses_are_found() -> None:
    code = "import hypercache.limits\nfrom hypercache.commands import (\n    Store,\n    Inner,\n)\n"
    code += "def run(session: Session):\n    return session.store, session.server\n"
    assert undeclared_imports(code) == {"hypercache.limits", "hypercache.commands.Inner"}
    assert undeclared_members(code) == {"Session.server"}
