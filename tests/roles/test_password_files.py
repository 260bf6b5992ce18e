"""The password files of a running member, and the comparison of passwords across members."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache.admin._passwords import PasswordNumbers, encrypted_hashes
from hypercache.admin.health import _password_reasons
from hypercache.config import load_settings
from hypercache.errors import ConfigurationError
from hypercache.roles.settings._password_files import PasswordFiles

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ([("a", "b"), ("b", "a"), ("b", "")], [("a", "b"), ("b", "a"), ("b", "")]),
        ([("a", "b"), ("b", "")], [("a", "b"), ("b", "")]),
        ([("b", ""), ("b\n", "\n"), ("c", "")], [("b", ""), ("c", "")]),
        ([("", ""), ("b\nc", ""), ("a", "b\nc"), ("b", "")], [("b", "")]),
    ],
    ids=["rotation", "promotion", "replacement", "invalid files"],
)
def test_changed_files_are_applied(tmp_path: Path, changes: list[tuple[str, str]], expected: list[tuple[str, str]]) -> None:
    first, second, clock, applied = tmp_path / "first", tmp_path / "second", Clock(), []
    first.write_text("a")
    settings = load_settings(overrides=[f"resp.password_file={first}", f"resp.second_password_file={second}"])

    PasswordFiles(settings.resp, tmp_path, clock, lambda *passwords: applied.append(passwords)).start()
    for texts in changes:
        for path, text in zip((first, second), texts, strict=True):
            path.with_suffix(".new").write_text(text)
            path.with_suffix(".new").replace(path)
        clock.pump([1] * 3)
    assert applied == expected


def test_a_second_password_requires_a_first_one() -> None:
    with pytest.raises(ConfigurationError, match=r"requires resp\.password"):
        load_settings(overrides=["resp.second_password=secret"])


def test_hashes_are_compared_without_crossing_a_link_in_the_clear() -> None:
    numbers, old, new = PasswordNumbers(), b"a" * 64, b"b" * 64
    answers = [encrypted_hashes(hashes, numbers.key) for hashes in ([old], [new, old], [old], [])]
    assert [numbers.of(each) for each in answers] == [[1], [1, 2], [1], []]
    assert answers[0][1] != answers[2][1]
    assert PasswordNumbers().of(answers[0]) is None


@pytest.mark.parametrize(
    ("nodes", "proxy", "differs"),
    [([[1], [1]], [1], False), ([[1], [1, 2]], [1], True), ([[1], []], [1], True), ([[1]], [2], True), ([[], None], [1], True)],
)
def test_health_reports_different_passwords(nodes: list[Any], proxy: list[int], differs: bool) -> None:
    kinds = [*(("cache", each) for each in nodes), ("proxy", proxy)]
    members = [{"name": kind, "type": kind, "passwords": passwords, "report": {}} for kind, passwords in kinds]
    assert [severity for severity, _, _ in _password_reasons(members)] == ["warning"] * differs
