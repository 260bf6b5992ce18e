"""Who a session's client is."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.resp.acl.rules import EVERYBODY

if TYPE_CHECKING:
    from hypercache.resp.acl.permissions import Rights

DEFAULT: Final = "default"


class Account:
    """A user, as its sessions refer to it."""

    __slots__ = ("name", "rights", "used", "user")

    def __init__(self, name: str) -> None:
        self.name = name
        self.user = EVERYBODY
        self.rights: Rights | None = None  # its rights, from its first session on; None where it may do everything
        self.used = False


NODE: Final = Account("")
"""Whose commands are a node's, which has asked for its clients' rights itself."""


GONE: Final = Account(DEFAULT)
"""Who a client is whose user is gone, until its connection ends."""
