"""The progress and the result of a transfer."""

from collections import Counter
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable

_EXAMPLES_COUNT: Final = 5
_REASONS_MAX_COUNT: Final = 100
_NOTES_MAX_COUNT: Final = 100
_KEY_MAX_CHARACTERS: Final = 80
_COUNTED_MAX_COUNT: Final = 1_000_000


class Report:
    """Counters of a transfer. ``progress`` is called with a phase, the work done, and the total (0 if it is unknown)."""

    def __init__(self, progress: Callable[[str, int, int], None] = lambda *_: None) -> None:
        self.progress = progress
        self.counts: Counter[str] = Counter(keys=0)  # by plural noun: keys, expired keys, functions, users, ...
        self.notes: list[str] = []
        self.advice = ""  # what to do next if the transfer fails
        self.omitted: Counter[str] = Counter()  # data that was not transferred, by reason
        self._examples: dict[str, list[str]] = {}
        self._counted: set[int] | None = None  # the hashes of the omitted keys, after `count_keys_once`

    def count_keys_once(self) -> None:
        """Make `omit` ignore a key that it has already recorded for the same reason, because keys are copied repeatedly."""
        self._counted = set()

    def omit(self, reason: str, key: bytes | None = None, count: int = 1) -> None:
        """Record data that was not transferred, with an example if there is one."""
        if self._counted is not None and key is not None:
            if hash((reason, key)) in self._counted:
                return
            if len(self._counted) < _COUNTED_MAX_COUNT:
                self._counted.add(hash((reason, key)))
        if reason not in self.omitted and len(self.omitted) >= _REASONS_MAX_COUNT:
            reason = "other reasons"
        self.omitted[reason] += count
        examples = self._examples.setdefault(reason, [])
        if key is None:
            return
        name = repr(key[:_KEY_MAX_CHARACTERS])[2:-1]
        if len(examples) < _EXAMPLES_COUNT and name not in examples:
            examples.append(name)

    def note(self, text: str) -> None:
        """Add a note that may recur. The report has each once, and a last one for those beyond the limit."""
        if text not in self.notes and len(self.notes) >= _NOTES_MAX_COUNT:
            text = "there are further notes"
        if text not in self.notes:
            self.notes.append(text)

    def start_over(self, cause: str) -> None:
        """Reset the counters, because the transfer starts again."""
        self.counts.clear()
        self.counts["keys"] = 0
        self.omitted.clear()
        self._examples.clear()
        if self._counted:
            self._counted.clear()
        self.notes.append(f"started again, because {cause}")

    def as_json(self) -> dict[str, Any]:
        """Return the result for ``--json``."""
        omitted = [{"reason": reason, "count": count, "examples": self._examples[reason]} for reason, count in self.omitted.items()]
        return {**{name.replace(" ", "_"): count for name, count in self.counts.items()}, "omitted": omitted, "notes": self.notes}
