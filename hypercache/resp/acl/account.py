"""The ACL identity of a session."""

from typing import TYPE_CHECKING, Final

from hypercache.resp.acl.rules import UNRESTRICTED_USER

if TYPE_CHECKING:
    from hypercache.resp.acl.permissions import Permissions

DEFAULT: Final = "default"


class Account:
    """Mutable handle to a user, shared by all sessions of that user."""

    __slots__ = ("name", "permissions", "used", "user")

    def __init__(self, name: str) -> None:
        self.name = name
        self.user = UNRESTRICTED_USER
        self.permissions: Permissions | None = None  # built at first use; None if the user is unrestricted
        self.used = False


NODE: Final = Account("")
"""Account for commands from another node, which has already checked its client's permissions."""


GONE: Final = Account(DEFAULT)
"""Account of a client whose user was deleted, until its connection closes."""
