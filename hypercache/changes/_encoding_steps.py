"""The encoding of frozen records (`hypercache.store._frozen_record`) as a job of a `hypercache._tasks.WorkQueue`."""

from itertools import chain
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


class Encoding(Protocol):
    """Work in short steps."""

    def step(self) -> bool:
        """Do one step. Return False if nothing is left to do."""


def encoding_steps(encodings: Iterable[Encoding]) -> Iterator[None]:
    """Return the steps that complete some encodings. An exception ends only the encoding that has raised it."""
    return chain(*map(_steps, encodings))


def _steps(encoding: Encoding) -> Iterator[None]:
    has_more = True
    while has_more:
        has_more = encoding.step()
        yield
