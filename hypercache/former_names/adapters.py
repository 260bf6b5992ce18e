"""Former attributes and arguments whose replacements have another form, so that an alias is not enough."""

from __future__ import annotations

from functools import wraps
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType


def _add_holds(module: ModuleType) -> None:
    """``Feed.holds`` was the check of queued keys, or None while no check was necessary."""

    def read(feed: Any) -> Any:
        return feed.recipient.needs_key if feed.checks_keys else None

    def assign(feed: Any, holds: Callable[[str, bytes], bool] | None) -> None:
        feed.checks_keys = holds is not None
        if holds is None:
            vars(feed.recipient).pop("needs_key", None)
        else:
            feed.recipient.needs_key = holds

    module.Feed.holds = property(read, assign)


def _accept_make_feed(module: ModuleType) -> None:
    """``RingReplicator(make_feed=...)`` took a factory that has no argument for the recipient."""
    current = module.RingReplicator.__init__

    @wraps(current)
    def initialize(*arguments: Any, make_feed: Any = None, **named: Any) -> None:
        def new_feed(extended: bool, recipient: Any) -> Any:
            feed = make_feed(extended)
            feed.recipient, feed.framer.reference_to = recipient, recipient.reference_to
            return feed

        if make_feed is not None:
            named["new_feed"] = new_feed
        current(*arguments, **named)

    module.RingReplicator.__init__ = initialize


def _default_backfill_progress(module: ModuleType) -> None:
    """``Backfill`` had no argument for its progress, and attached itself to the read-through."""
    current = module.Backfill.__init__

    @wraps(current)
    def initialize(self: Any, keyspace: Any, queue: Any, reading: Any, *arguments: Any, **named: Any) -> None:
        if "progress" not in named:
            progress = named["progress"] = module.BackfillProgress()
            reading.is_complete, reading.is_settled = progress.is_complete, progress.is_settled
        current(self, keyspace, queue, reading, *arguments, **named)

    module.Backfill.__init__ = initialize


def _add_everywhere(module: ModuleType) -> None:
    """``EVERYWHERE`` had the name of each declared command with `Command.everywhere`, including those of plug-ins."""
    current = module.command
    names: set[str] = set()

    @wraps(current)
    def command(name: str, *arguments: Any, **named: Any) -> Any:
        if named.get("flushes") or named.get("shares"):
            names.add(name)
        return current(name, *arguments, **named)

    vars(module).update(command=command, EVERYWHERE=names)


ADAPTERS: Final = {
    "replication.stream.feed": _add_holds,
    "replication.stream.replicator": _accept_make_feed,
    "resp.table": _add_everywhere,
    "storage_tier.write_behind.backfill": _default_backfill_progress,
}
"""By module, the function that adapts it when it has been loaded."""
