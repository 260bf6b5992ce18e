"""Checks a user's key permissions for an index, before a command looks at the index or at its own arguments."""

from typing import TYPE_CHECKING

import msgspec

from hypercache.commands import CommandError, Shares, has_key_access, require_key_access
from hypercache.search.catalog import catalog_of, no_such_index
from hypercache.search.limits import NAME_MAX_BYTES
from hypercache.search.request import Request
from hypercache.search.schema import ALL_KEYS
from hypercache.search.shard_queries import Answer, decode_answers, find_matches

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.commands import Session


def with_read_access(session: Session, name: bytes, proceed: Callable[[tuple[bytes, ...] | None], Shares]) -> Shares:
    """Call ``proceed`` with `Request.permitted` if the user may read the keys of an index. Otherwise the command fails.

    A proxy has no definitions, so it first asks the primaries for the prefixes. So does a node that does not know the index.
    """
    if len(name) > NAME_MAX_BYTES:
        raise no_such_index(name)
    if has_key_access(session, ALL_KEYS):
        return proceed(None)
    try:
        prefixes = catalog_of(session).prefixes.get(name)
    except CommandError:
        prefixes = None
    if prefixes is not None:
        require_key_access(session, prefixes)
        return proceed(prefixes)
    request = Request(name, b"*", session.resp, limit=0, has_content=False, permitted=())
    return Shares(
        find_matches, [msgspec.msgpack.encode(request)], lambda replies: proceed(permitted_answers(session, replies)[0].prefixes)
    )


def permitted_answers(session: Session, replies: list[bytes]) -> list[Answer]:
    """Decode the answers of the primaries. Raises CommandError unless the user may still read the keys that they cover."""
    answers = decode_answers(replies, Answer)
    require_key_access(session, {prefix for each in answers for prefix in each.prefixes})
    return answers
