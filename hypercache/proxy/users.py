"""ACL users on a proxy. Changes are committed through the cluster (`hypercache.resp.contracts.UserCommitter`)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.errors import CommandError
from hypercache.resp.acl.commands import change_request
from hypercache.resp.replies import OK, error

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.proxy.stores import ClusterClient
    from hypercache.resp.acl.users import Change, Users

_STALE = b"-STALE "


class ProxyUsers:
    """Keeps a proxy's users in sync with the cluster state."""

    def __init__(self, client: ClusterClient, users: Users) -> None:
        self._client = client
        self._users = users
        users.committer = self
        users.settled = False

    def applied(self, state: ControlState) -> None:
        """Load the users from a new cluster state."""
        self._users.take(state.users)
        self._users.settled = True

    def change(self, change: Change, again: Callable[[], Change], done: Callable[[bytes], None]) -> None:
        """Forward a user change, and call ``done`` with the reply once this proxy has seen it."""
        known = self._client.state.users

        def is_applied(state: ControlState) -> bool:
            users = state.users
            return all(users.get(name) == rules for name, _, rules in change.put) and not any(name in users for name in change.drop)

        def on_reply(reply: bytes) -> None:
            if reply == OK:
                self._client.when(is_applied, lambda: done(OK))
            elif reply.startswith(_STALE):
                self._client.when(lambda state: state.users != known, try_again)
            else:
                done(reply)

        def try_again() -> None:
            try:
                self.change(again(), again, done)
            except CommandError as refusal:
                done(error(refusal.line))

        self._client.request(change_request(change), on_reply)
