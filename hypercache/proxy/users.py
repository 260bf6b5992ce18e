"""ACL users on a proxy. Changes are committed through the cluster (`hypercache.resp.contracts.UserCommitter`)."""

from typing import TYPE_CHECKING

from hypercache.errors import CommandError
from hypercache.raft_stores.users import follow_state, source_reporter
from hypercache.resp.acl.commands import change_request
from hypercache.resp.replies import OK, error

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import ControlState
    from hypercache.proxy.stores import ClusterClient
    from hypercache.resp.acl.users import Change, Users

_STALE = b"-STALE "


class ProxyUsers:
    """Keeps a proxy's users in sync with the cluster state."""

    def __init__(self, client: ClusterClient, users: Users, clock: IReactorTime, node_id: int, *, is_new: bool) -> None:
        self._client = client
        self._users = users
        self._reporter = source_reporter(users, clock)
        users.join(self, node_id, is_new=is_new, are_known=False)

    def stop(self) -> None:
        """Stop retrying."""
        self._reporter.stop()

    def applied(self, state: ControlState) -> None:
        """Load the users from a new cluster state."""
        follow_state(self._users, state)

    def change(self, change: Change, again: Callable[[], Change], done: Callable[[bytes], None]) -> None:
        """Forward a user change, and call ``done`` with the reply once this proxy has seen it."""
        known = self._client.state

        def is_newer(state: ControlState) -> bool:
            return (state.users, state.user_sources) != (known.users, known.user_sources)

        def is_applied(state: ControlState) -> bool:
            users = state.users
            # Another member may have changed the record again since.
            if change.sources is not None and change.sources[1] != state.user_sources == change.sources[0]:
                return False
            return all(users.get(name) == rules for name, _, rules in change.put) and not any(name in users for name in change.drop)

        def on_reply(reply: bytes) -> None:
            if reply == OK:
                self._client.when(is_applied, lambda: done(OK))
            elif reply.startswith(_STALE):
                self._client.when(is_newer, try_again)
            else:
                done(reply)

        def try_again() -> None:
            try:
                self.change(again(), again, done)
            except CommandError as refusal:
                done(error(refusal.line))

        self._client.request(change_request(change), on_reply)
