"""Ends a feed or a subscriber at any exception. One that went on would have skipped changes."""

from contextlib import contextmanager
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.errors import FeedError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_log = Logger()


@contextmanager
def ending_on_error(end: Callable[[str], None]) -> Iterator[None]:
    """Call ``end`` with the reason instead of raising. Anything but a FeedError is logged as a bug."""
    try:
        yield
    except FeedError as error:
        end(str(error))
    except Exception as error:  # noqa: BLE001 - plug-in types encode their own values, and the caller may be a ring listener
        _log.failure("an outbound feed has failed")
        end(f"a node has logged an unexpected {type(error).__name__}")
