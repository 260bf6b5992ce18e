"""Cluster state stubs for engines without a cluster."""

from typing import TYPE_CHECKING, Any

from hypercache.cluster_state.commands import ChangeLibraries
from hypercache.resp.replies import OK, error
from tests.cluster_state.plane import founded

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.scripting.libraries import Library


class AgreedLibraries:
    """Function libraries managed by the control plane's rules; every change commits immediately."""

    def __init__(self) -> None:
        self._plane = founded()

    def all(self) -> Mapping[str, Library]:
        return self._plane.state.libraries

    def change(self, done: Callable[[bytes], None], *, of_all: bool = False, **changes: Any) -> None:
        outcome = self._plane.apply(ChangeLibraries(**{name: _frozen(value) for name, value in changes.items()})).outcome
        done(OK if outcome.ok else error(f"ERR {outcome.text}"))


def _frozen(value: Any) -> Any:
    return tuple(value) if isinstance(value, list) else value
