"""One node's part in its cluster's remotes. It follows the cluster state, and keeps the latest progress of each pair."""

from itertools import count
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace
from twisted.logger import Logger

from hypercache.cluster_state.remotes import (
    KEEP_OR_DELETE,
    covered_stores,
    fewest_copies,
    hold_reason,
    is_demoted,
    losses_of,
    standby_for,
    write_refusals,
)
from hypercache.cluster_state.state import ControlState, Role
from hypercache.net.addresses import parse_address
from hypercache.remote._limits import REMOTE_OFFLINE_SECONDS
from hypercache.remote._source_access import SourceAccess, login_checksums
from hypercache.remote.messages import Inventory, NodeReport, Poll, Summary
from hypercache.remote.reports import rows_of
from hypercache.remote.source._expiry import ExpiryTimes
from hypercache.remote.source.sender import Sender
from hypercache.resp.remotes import HELD, OFFLINE
from hypercache.resp.sentinel import UNKNOWN_MASTER, Instance
from hypercache.resp.topology import ALL_INTERFACES
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.cluster_state.state import Remote
    from hypercache.config import ReplicationSettings
    from hypercache.remote.connection import Connection
    from hypercache.remote.local_cluster import LocalCluster
    from hypercache.remote.messages import Logins, Primaries
    from hypercache.remote.standby.receiver import Receiver
    from hypercache.resp import ServerContext
    from hypercache.resp.remotes import RemoteReport
    from hypercache.store import Store

_log = Logger()


class _Received(NamedTuple):
    """The latest summary of a pair, when it arrived, and the latest one that had a time."""

    summary: Summary
    at: float
    timed: Summary | None
    boots: dict[int, int]  # of the ring's members when that one arrived


class RemoteMember:
    """Makes the stores of a standby read-only, and runs the senders of a source.

    Args:
        connect: returns a connection for a sender; None if the remote port is off.
        address: returns the advertised address of the remote port; empty if it is off.
        recovered: the state at the end of this node's log, which applies until the log is replayed.
        new_access: returns a `SourceAccess`; None if all Sentinel clients get the same master.
    """

    def __init__(
        self,
        cluster: LocalCluster,
        server: ServerContext,
        receiver: Receiver,
        settings: ReplicationSettings,
        *,
        connect: Callable[[], Connection] | None,
        address: Callable[[], str],
        boot: int,
        recovered: ControlState | None,
        new_access: Callable[[], SourceAccess] | None = None,
    ) -> None:
        self._cluster = cluster
        self._server = server
        self._receiver = receiver
        self._settings = settings
        self._connect = connect
        self._address = address
        self._boot = boot
        self._state = recovered or ControlState()  # the state that this node acts on
        self._senders: dict[str, Sender] = {}
        self._sessions = count(1)
        self.refusals: dict[int, str] = {}  # by pair, at the leader of a source: why the standby has refused the last exchange
        self._received: dict[int, _Received] = {}  # by pair
        self._number = 0  # a Lamport clock for `NodeReport.number`
        self._blocked: dict[int, str] = {}  # by pair: `RemoteReport.blocked`
        self._primaries: dict[int, tuple[Primaries, float]] = {}  # by pair: those of the source, and when they arrived
        self._new_access = new_access
        self._access: dict[int, SourceAccess] = {}  # by pair
        self._expiry = ExpiryTimes(cluster, settings.clock_skew_max)
        self._known_since: dict[int, float] = {}  # by pair: when this node learned of its epoch
        self._is_replayed = self._is_stopped = False
        cluster.keyspace.created.subscribe(self._store_created)
        if self._state.remotes:
            self._refuse_writes(self._state)

    def state_changed(self, _: ControlState, state: ControlState) -> None:
        """Follow the cluster state, after the ring has."""
        before, own = self._state, state.members.get(self._cluster.ring.own_id)
        was_replayed, self._is_replayed = self._is_replayed, own is not None and own.boot == self._boot
        if not self._is_replayed and before.remotes:
            # The replay passes through earlier roles.
            return
        self._state = state
        if not (state.remotes or before.remotes):
            return
        if before.remotes is not state.remotes or before.stores is not state.stores or not was_replayed:
            self._refuse_writes(state)
        if is_demoted(before, state):
            self._server.admission.read_only.note_demotion()
        if self._is_replayed and not self._is_stopped:
            self._note_roles(before if was_replayed else ControlState(), state)
            self._update_senders(before if was_replayed else ControlState(), state)

    def stop(self) -> None:
        """Stop sending."""
        self._is_stopped = True
        self._update_senders(self._state, ControlState())

    def maintain(self) -> None:
        """Note when keys expire."""
        if self._is_replayed and self._state.remotes:
            self._expiry.sample()

    # Read-only stores

    def _refuse_writes(self, state: ControlState) -> None:
        self._server.admission.read_only.update(write_refusals(state))

    # Sentinel clients

    def primaries(self) -> Primaries:
        """Return the masters that this source names."""
        sentinel = self._server.sentinel
        masters = ((name, sentinel.cluster and sentinel.cluster.primary(name)) for name in sentinel.stores())
        return {name: (each.node_id, self._outside(each.host), each.port) for name, each in masters if each}

    def _outside(self, host: str) -> str:
        """Return the host at which the other cluster reaches a node, which may listen on all interfaces of this machine."""
        if host not in ALL_INTERFACES:
            return host
        return parse_address(address)[0] if (address := self._address()) else ALL_INTERFACES[host]

    def logins(self) -> Logins:
        """Return the logins that this source accepts."""
        return {name: login_checksums(user) for name, user in self._server.users.all() if user.enabled}

    def source_access(self, store: str) -> SourceAccess | None:
        """See `hypercache.resp.sentinel.Sentinel.source_access`."""
        remote = standby_for(self._state, store)
        return None if remote is None else self._access.get(remote.pair_id)

    def source_primary(self, store: str) -> Instance | None:
        """See `hypercache.resp.sentinel.Sentinel.source_primary`. Without its source, a standby names itself, for its readers."""
        remote = standby_for(self._state, store)
        if remote is None or self._is_source_silent(remote):
            return None
        if remote.pair_id not in self._primaries:
            return UNKNOWN_MASTER
        primary = self._primaries[remote.pair_id][0].get(store)
        if primary is None:
            return None
        access = self._access.get(remote.pair_id)
        return UNKNOWN_MASTER if access is not None and access.is_reachable is None else Instance(*primary)

    def _is_source_silent(self, remote: Remote) -> bool:
        now, known = self._cluster.clock.seconds(), self._primaries.get(remote.pair_id)
        return now - (self._known_since.get(remote.pair_id, now) if known is None else known[1]) > REMOTE_OFFLINE_SECONDS

    def _check_access(self, remote: Remote, primaries: Primaries, logins: Logins | None) -> None:
        if self._new_access is None or not primaries:
            return
        if remote.pair_id not in self._access:
            self._access[remote.pair_id] = self._new_access()
        access = self._access[remote.pair_id]
        access.logins = logins
        _, host, port = next(iter(primaries.values()))
        access.probe(host, port)

    def _keep_primaries(self, remote: Remote, primaries: Primaries) -> None:
        known, was_silent = self._primaries.get(remote.pair_id), self._is_source_silent(remote)
        self._primaries[remote.pair_id] = primaries, self._cluster.clock.seconds()
        if was_silent:
            self._server.admission.read_only.note_demotion()
        if known is None or known[0] != primaries:
            self._server.sentinel.announce()

    # Senders

    def _note_roles(self, before: ControlState, state: ControlState) -> None:
        for name in sorted(before.remotes.keys() | state.remotes.keys()):
            old, new = before.remotes.get(name), state.remotes.get(name)
            if old is not None and (new is None or (old.pair_id, old.epoch) != (new.pair_id, new.epoch)):
                self._received.pop(old.pair_id, None)
                self._blocked.pop(old.pair_id, None)
                self._primaries.pop(old.pair_id, None)
                self._known_since.pop(old.pair_id, None)
            if new is None:
                self._access.pop(before.remotes[name].pair_id, None)
                _log.info("remote {name} was removed", name=name)
                continue
            if new.pair_id not in self._known_since:
                self._known_since[new.pair_id] = self._cluster.clock.seconds()
                _log.info(
                    "this cluster is the {role} of remote {name}, in epoch {epoch}", role=new.role, name=name, epoch=new.epoch
                )
            if (reason := hold_reason(state, new)) and (old is None or reason != hold_reason(before, old)):
                _log.warn("remote {name} is held: {reason}", name=name, reason=reason)

    def _update_senders(self, before: ControlState, state: ControlState) -> None:
        remotes = state.remotes.items() if self._connect is not None else ()
        wanted = {name: each for name, each in remotes if each.role is Role.SOURCE and not hold_reason(state, each)}
        had_senders = bool(self._senders)
        for name, sender in list(self._senders.items()):
            if name in wanted and (wanted[name].pair_id, wanted[name].epoch) == (sender.remote.pair_id, sender.remote.epoch):
                sender.follow(wanted.pop(name))
            else:
                self._senders.pop(name).stop()
        if had_senders != bool(self._senders or wanted):
            self._cluster.placement.log_operations(enabled=not had_senders)
        for name, remote in wanted.items():
            assert self._connect is not None
            sender = Sender(
                remote,
                self._cluster,
                self._connect(),
                self._server.scheduler,
                self._settings,
                self._sessions,
                self._expiry.hold_reason,
            )
            self._senders[name], old = sender, before.remotes.get(name)
            if old is not None and old.epoch + 1 == remote.epoch and remote.peer_losses is not None:
                # A planned promotion, before the first write. The other cluster lacks the stores that this one had of its own.
                sender.start(equal_stores=covered_stores(before, old, self._cluster.keyspace.databases))
            else:
                sender.start()

    def _store_created(self, store: Store) -> None:
        for each in self._senders.values():
            each.store_created(store)

    # Reports

    def answer(self, poll: Poll) -> NodeReport:
        """Keep the summary of a poll, and report on this node."""
        cluster, remote = self._cluster, self._state.remotes.get(poll.name)
        stores = [store for name in poll.counted if (store := cluster.keyspace.named(name)) is not None]
        nonempty = [each.name for each in stores if each.count or each.settles]
        keys = sum(each.count_among(cluster.placement.assigned(each.name).to_bytes(SLOTS)) for each in stores)
        report = NodeReport(self._address(), cluster.ring.view.version, cluster.now_ms(), nonempty, keys=keys)
        report = replace(report, flushed_ms=max((each.flushed_ms for each in stores), default=0))
        if remote is None or not self._is_replayed:
            return report
        if poll.summary is not None:
            self.keep_summary(remote, poll.summary)
        if poll.primaries is not None and remote.role is Role.STANDBY:
            self._check_access(remote, poll.primaries, poll.logins)
            self._keep_primaries(remote, poll.primaries)
        if poll.blocked is not None:
            self._blocked[remote.pair_id] = poll.blocked
        if remote.role is Role.STANDBY:
            received, complete_ms = self._received.get(remote.pair_id), self.complete_ms(remote)
            summary = replace(Summary(remote.epoch) if received is None else received.summary, complete_ms=complete_ms)
            return replace(report, summary=summary, partial_ms=self._receiver.partial_ms)
        self._number += 1
        stop_token = remote.stop_token if self._server.admission.read_only.is_applied else 0
        report = replace(report, stop_token=stop_token, number=self._number)
        sender = self._senders.get(poll.name)
        slots, summary = (0, Summary(remote.epoch)) if sender is None else (sender.slot_count, sender.summary())
        if refusal := self.refusals.get(remote.pair_id):
            summary.state, summary.reason = HELD, refusal
        return report if sender is None and not refusal else replace(report, slots=slots, summary=summary)

    async def inventory(self, remote: Remote) -> Inventory:
        """Count this cluster's keys."""
        cluster = self._cluster
        names = covered_stores(cluster.state(), remote, cluster.keyspace.databases)
        reports = (await cluster.poll(Poll(remote.name, counted=tuple(names)))).values()
        remote = cluster.remote(remote.name)
        reason = hold_reason(cluster.state(), remote) or self._expiry.hold_reason(remote)
        known = [each for each in reports if each is not None]
        keys, flushed_ms = sum(each.keys for each in known), max((each.flushed_ms for each in known), default=0)
        was_flushed = remote.flushed_ms is not None and flushed_ms > remote.flushed_ms
        return Inventory(remote.role, keys, reason, len(known) == len(reports) and cluster.is_current, was_flushed)

    def blocked(self, remote: Remote) -> str:
        """Return the last `Poll.blocked`."""
        return self._blocked.get(remote.pair_id, "")

    def keep_summary(self, remote: Remote, summary: Summary) -> None:
        """Keep a summary of the whole source, unless this node of the source has a later one.

        Each poll brings its sender's previous summary. A standby cannot compare their numbers, which start again with the source.
        """
        if summary.epoch != remote.epoch:
            return
        now, received = self._cluster.clock.seconds(), self._received.get(remote.pair_id)
        if remote.role is Role.SOURCE:
            if received is not None and 0 < summary.number < received.summary.number:
                return
            self._number = max(self._number, summary.number)
        if summary.complete_ms:
            self._received[remote.pair_id] = _Received(summary, now, summary, self._boots())
        elif received is None or summary.is_void:
            self._received[remote.pair_id] = _Received(summary, now, None, {})
        else:
            self._received[remote.pair_id] = received._replace(summary=summary, at=now)

    def _boots(self) -> dict[int, int]:
        members = self._state.members
        return {each.node_id: members[each.node_id].boot for each in self._state.ring if each.node_id in members}

    def latest(self, remote: Remote) -> Summary | None:
        """Return the last summary that `keep_summary` has kept."""
        received = self._received.get(remote.pair_id)
        return None if received is None else received.summary

    def complete_ms(self, remote: Remote) -> int:
        """Return the latest Unix time up to which the standby is known to have all writes; 0 if there is none."""
        received, losses = self._received.get(remote.pair_id), losses_of(self._state, remote)
        timed_ms = 0 if received is None or received.timed is None else received.timed.complete_ms
        if remote.role is Role.SOURCE:
            return timed_ms
        recorded = remote.complete_ms if remote.losses == losses else 0
        return max(recorded, timed_ms if received is not None and self._has_kept(remote, received, losses) else 0)

    def _has_kept(self, remote: Remote, received: _Received, losses: int) -> bool:
        """Return whether a standby still has all that it had at the time of a summary. A restart can lose the last second."""
        state, boots = self._state, self._boots()
        restarts = sum(boots.get(node_id, boot) != boot for node_id, boot in received.boots.items())
        return received.timed is not None and received.timed.standby_losses == losses and restarts < fewest_copies(state, remote)

    def reports(self, summaries: Mapping[tuple[int, int], Summary] | None = None) -> list[RemoteReport]:
        """Describe all remotes by some summaries, by pair and epoch, and otherwise by the latest ones."""
        cluster, state, rows = self._cluster, self._state, []
        for _, remote in sorted(state.remotes.items()):
            received, age_ms = self._received.get(remote.pair_id), 0
            latest = Summary(remote.epoch) if received is None else received.summary
            summary = (summaries or {}).get((remote.pair_id, remote.epoch), latest)
            if reason := hold_reason(state, remote):
                if remote.is_diverged and summary.state == HELD and summary.reason.endswith(KEEP_OR_DELETE):
                    # The new source lacks data.
                    reason = f"{summary.reason} with FORCE"
                summary = Summary(remote.epoch, HELD, reason)
            elif reason := self._offline_reason(remote):
                summary = replace(summary, state=OFFLINE, reason=reason, is_covered=False)
                age_ms = int(self._silence(remote) * 1000)
            complete_ms = self.complete_ms(remote)
            since_ms = complete_ms or (remote.complete_ms if remote.role is Role.SOURCE else 0)
            age_ms = max(age_ms, cluster.now_ms() - since_ms if since_ms else 0)
            rows += rows_of(
                state,
                remote,
                cluster.keyspace.databases,
                summary,
                complete_ms=complete_ms,
                age_ms=age_ms,
                blocked=self.blocked(remote),
            )
        return rows

    def _silence(self, remote: Remote) -> float:
        """Return the seconds since the latest summary, or since the start of the epoch."""
        received, now = self._received.get(remote.pair_id), self._cluster.clock.seconds()
        return now - (self._known_since.get(remote.pair_id, now) if received is None else received.at)

    def _offline_reason(self, remote: Remote) -> str:
        """Return why the latest summary is outdated; empty if it is not."""
        if self._cluster.ring.suspects or self._cluster.ring.is_provisional:
            return "this node does not reach a majority of its cluster, which the replication requires"
        if self._silence(remote) <= REMOTE_OFFLINE_SECONDS:
            return ""
        if remote.role is Role.STANDBY:
            return "the source has not reported; it is out of reach, or has no majority"
        return "this cluster has no leader"
