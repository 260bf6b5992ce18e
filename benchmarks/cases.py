"""How the cases of the `commands` benchmark are declared, and how their templates become requests for `load.c`.

A template is a list of commands, separated by ``;``. It has the words of `benchmarks.requests`, and these placeholders:

| placeholder | small values | a large value |
|---|---|---|
| KEY | one of 1,000 keys, the same throughout a request | the one key |
| ANY | another of these keys each time | the one key |
| MEMBER | the member in the middle | a random member, the same throughout a request |
| NEXT | a number of 16 digits that is higher in each request | the same |
| SIZE, LAST, MIDDLE | the number of members, that minus 1, and half of it | the same |

Members are numbers of 16 digits, so that they are also valid as scores.
"""

import re
from itertools import chain, repeat
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from collections.abc import Iterator

SMALL, LARGE = "small", "large"
RANDOM, REPEATED, COUNTER = "#" * 16, "@" * 16, "%" * 16
"""What `load.c` replaces with a random number, the previous random number and a counter."""

_SMALL_KEYS_COUNT: Final = 1000
_SMALL_MEMBERS_COUNT: Final = 10
_BATCH_MEMBERS_COUNT: Final = 100
_PLACEHOLDER: Final = re.compile(r"(?<![A-Z_])[A-Z]+(?![A-Z_])")
_PER_MEMBER: Final = re.compile(r"\{(.*)\}")


class Case(msgspec.Struct, frozen=True):
    """A request that leaves the data at its size: a command that adds or removes something is followed by one that undoes it.

    Attributes:
        peer: the equivalent request for Valkey, if that lacks the command.
        is_linear: whether its cost is linear in the size of the value. On a large value it is not pipelined.
        grows: whether no command can undo it. The data is created again before each run, and a run is short.
        reconnects: whether each request has a new connection.
    """

    request: str
    peer: str = ""
    is_linear: bool = False
    grows: bool = False
    reconnects: bool = False

    @property
    def commands(self) -> list[list[str]]:
        """The words of each command."""
        return [command.split() for command in self.request.split(";")]


class Data(msgspec.Struct, frozen=True):
    """A kind of value, and the cases that run on it, in order.

    Attributes:
        create: the template that creates a value. A part in braces is repeated for each member, BATCH times per request.
        finish: the template that follows once per value.
        members: the number of members of the large value; 0 if there is no large one.
        words: more placeholders, each with its text for a small and a large value.
    """

    name: str
    create: str
    cases: tuple[Case, ...]
    finish: str = ""
    members: int = 100_000
    words: dict[str, tuple[str, str]] = msgspec.field(default_factory=dict)

    @property
    def sizes(self) -> tuple[str, ...]:
        """The sizes in which the value exists."""
        return (SMALL, LARGE) if self.members else (SMALL,)


class Workload:
    """Data of one size. ``share`` divides the number of small keys and of the large value's members.

    Attributes:
        numbers: how many different random numbers the requests use.
    """

    def __init__(self, data: Data, size: str, share: int = 1) -> None:
        self.data, self.is_large = data, size == LARGE
        self.label = f"{size} {data.name}" if data.members else data.name
        members = max(data.members // share, _BATCH_MEMBERS_COUNT) if self.is_large else _SMALL_MEMBERS_COUNT
        self.numbers = members if self.is_large else max(_SMALL_KEYS_COUNT // share, 2)
        self._words = {"NEXT": COUNTER, "SIZE": str(members), "LAST": str(members - 1), "MIDDLE": str(members // 2)}
        self._words |= {"KEY": "large", "ANY": "large"} if self.is_large else {"ANY": RANDOM, "MEMBER": f"{members // 2:016}"}
        self._words["BATCH"] = str(_BATCH_MEMBERS_COUNT if self.is_large else members)
        self._words |= {word: texts[self.is_large] for word, texts in data.words.items()}

    def request(self, template: str) -> str:
        """Replace the placeholders in a template."""
        varying, numbers = "MEMBER" if self.is_large else "KEY", chain([RANDOM], repeat(REPEATED))
        return _PLACEHOLDER.sub(lambda word: next(numbers) if word[0] == varying else self._words.get(word[0], word[0]), template)

    def creation(self) -> Iterator[tuple[str, int]]:
        """Yield the requests that create the data, and how often to send each."""
        if self.data.create:
            template, repeats = _PER_MEMBER.subn(lambda part: self._per_member(part[1]), self.data.create)
            batches = self.numbers // _BATCH_MEMBERS_COUNT if repeats else 1
            yield self.request(template.rstrip("; ")), batches if self.is_large else self.numbers
        if self.data.finish:
            yield self.request(self.data.finish), 1 if self.is_large else self.numbers

    def _per_member(self, part: str) -> str:
        if self.is_large:
            return " ".join([self.request(part)] * _BATCH_MEMBERS_COUNT)
        return " ".join(part.replace("MEMBER", f"{number:016}") for number in range(_SMALL_MEMBERS_COUNT))


def cases(*requests: str) -> tuple[Case, ...]:
    """Return a case for each request."""
    return tuple(map(Case, requests))


def linear(*requests: str) -> tuple[Case, ...]:
    """Return cases whose cost is linear in the size of the value."""
    return tuple(Case(request, is_linear=True) for request in requests)
