"""Generates the table of reasons in docs/internals/consistency.md."""

from typing import TYPE_CHECKING, Final

from hypercache.serving.reasons import REASONS

if TYPE_CHECKING:
    from collections.abc import Iterable
    from enum import Enum

    from hypercache.serving.reasons import Reason, Rule

BEGIN: Final = "<!-- reasons -->"
END: Final = "<!-- end of reasons -->"


def reason_table() -> str:
    """Return the table in Markdown."""
    return "\n".join(["| reason | set by | cleared by | effect |", "|---|---|---|---|", *map(_row, REASONS)])


def _row(reason: Reason) -> str:
    effect = "<br>".join(map(_rule, reason.rules)) or "shown by `status`"
    cells = reason.name, _words(reason.set_by), _words(reason.cleared_by) or "a restart", effect
    return f"| {' | '.join(cells)} |"


def _rule(rule: Rule) -> str:
    return f"**{rule.verdict.value}** {_words(rule.requests)} ({_words(rule.stores)})"


def _words(members: Iterable[Enum]) -> str:
    return ", ".join(each.value for each in members)
