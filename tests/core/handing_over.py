"""Makes the core hand all of some work to Python, as it does with rare cases, so that a test can compare the two paths."""

from typing import TYPE_CHECKING

from hypercache.net.peers.protocol import PeerLink
from hypercache.persistence.stores import records
from hypercache.persistence.stores.recovery import StoreRecovery
from hypercache.store import replica

if TYPE_CHECKING:
    from collections.abc import Generator

    import pytest


def receive_frames_in_python(patch: pytest.MonkeyPatch) -> None:
    """Keep the links that are established afterwards on the path that they have during the handshake."""
    patch.setattr(PeerLink, "_enable_fast_path", lambda _: None)


def write_log_in_python(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(records, "frames_of_copy", lambda copy, _store, _count, _maximum, limit: (b"", 0, copy.take(limit)))
    patch.setattr(records, "frames_of_keys", lambda _store, _name, _count, _maximum, changes, _: (b"", 0, next(changes, None)))
    patch.setattr(records, "frames_of_journals", lambda *_: None)


def read_log_in_python(patch: pytest.MonkeyPatch) -> None:
    def load_nothing(_recovery: object, _reader: object, _base: int, durable: int) -> Generator[None, None, int]:
        yield from ()
        return durable

    patch.setattr(StoreRecovery, "_load_batches", load_nothing)


def replay_in_python(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(replica, "replay_commands", lambda *_: 0)
