"""Where limits are defined."""

import re
from collections import Counter
from pathlib import Path

import pytest

from hypercache import limits

PACKAGE = Path(limits.__file__).parent


def defined_in(path: Path) -> list[str]:
    return re.findall(r"^([A-Z]\w*): Final", path.read_text(), re.MULTILINE)


@pytest.mark.medium
def test_every_shared_limit_is_used_by_several_packages() -> None:
    users: dict[str, set[str]] = {name: set() for name in defined_in(PACKAGE / "limits.py")}
    for path in PACKAGE.rglob("*"):
        package = path.relative_to(PACKAGE).parts[0]
        if path.suffix in {".py", ".pyx", ".pxi"} and package != "limits.py":
            for name in users.keys() & re.findall(r"[A-Z][A-Z0-9_]+", path.read_text()):
                users[name].add(package)
    assert users
    assert {name: found for name, found in users.items() if len(found) < 2} == {}, "move these to the package's _limits.py"


def test_no_limit_is_defined_twice() -> None:
    counts = Counter(name for path in (PACKAGE / "limits.py", *PACKAGE.rglob("_limits.py")) for name in defined_in(path))
    assert [name for name, count in counts.items() if count > 1] == []
