"""The report of `/cluster`: this node's status, each member's own report, and the health verdict."""

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, ensureDeferred, gatherResults

from hypercache.admin._passwords import PasswordNumbers
from hypercache.admin.health import assess, member_name
from hypercache.cluster_state.worker_ids import proxies_by_worker
from hypercache.errors import InspectionError

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.admin.inspection import Inspector


class ClusterReport:
    """Collects the reports of the members. ``status`` returns the data of `/status`, or None outside a cluster."""

    def __init__(self, inspector: Inspector, status: Callable[[], dict[str, Any] | None], wall: Callable[[], float]) -> None:
        self._inspector = inspector
        self._status = status
        self._wall = wall
        self._waiters: list[Deferred[dict[str, Any] | None]] = []

    def members(self, *types: str) -> dict[int, str]:
        """Return the names of the members that are not down, by id. ``types`` selects among cache, proxy and storage."""
        return {member["id"]: member_name(member) for member in self._of_types(types) if not self._is_down(member)}

    def down_members(self, *types: str) -> list[str]:
        """Return the names of the members that `members` leaves out."""
        return [member_name(member) for member in self._of_types(types) if self._is_down(member)]

    def client_members(self) -> dict[int, str]:
        """Return the cache nodes and proxies, as `members` does, but with each worker under the name of its proxy."""
        names = self.members("cache", "proxy")
        return names | {worker: names[proxy] for worker, proxy in proxies_by_worker(names, names).items()}

    def _of_types(self, types: tuple[str, ...]) -> list[dict[str, Any]]:
        status = self._status() or {"members": ()}
        return [member for member in status["members"] if not types or member["type"] in types]

    def _is_down(self, member: dict[str, Any]) -> bool:
        return bool(member["state"] == "down" and member["id"] != self._inspector.own_id)

    def collect(self) -> Deferred[dict[str, Any] | None]:
        """Return the report; None until this node has joined a cluster.

        Concurrent callers share one report, so a member never has more than one such request from this node to answer.
        """
        waiter: Deferred[dict[str, Any] | None] = Deferred()
        self._waiters.append(waiter)
        if len(self._waiters) == 1:
            ensureDeferred(self._collect()).addBoth(self._deliver)
        return waiter

    def _deliver(self, outcome: Any) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            waiter.callback(outcome)

    async def _collect(self) -> dict[str, Any] | None:
        cluster = self._status()
        if cluster is None:
            return None
        members = cluster["members"]
        numbers = PasswordNumbers()
        queries = [*map(self._add_report, members), *(self._add_passwords(member, numbers) for member in members)]
        await gatherResults([ensureDeferred(each) for each in queries], consumeErrors=True)
        reports = {member["id"]: member["report"] for member in members if member["report"]}
        proxy_ids = [member["id"] for member in members if member["type"] == "proxy"]
        proxies = proxies_by_worker(proxy_ids, proxy_ids)
        for member in members:
            member["worker_of"] = proxies.get(member["id"])
            lags = [report.get("lag", {}).get(str(member["id"])) for report in reports.values()]
            member["lag_seconds"] = max((lag["seconds"] for lag in lags if lag), default=0.0) if member["type"] == "cache" else None
        for node_id, report in reports.items():
            # Only the leader knows the progress of all nodes, and proxies and storage nodes do not track the leader.
            plan = report.pop("plan", None)
            if report.get("raft", {}).get("leads"):
                if cluster["node"]["role"] in ("proxy", "storage"):
                    cluster["leader"] = node_id
                if plan and cluster["plan"] and plan["index"] == cluster["plan"]["index"]:
                    cluster["plan"] = plan
        return cluster | {"health": assess(cluster)}

    async def _add_passwords(self, member: dict[str, Any], numbers: PasswordNumbers) -> None:
        member["passwords"] = None
        if member["state"] not in ("down", "unknown") or member["id"] == self._inspector.own_id:
            # Storage nodes do not know the topic.
            with suppress(InspectionError):
                member["passwords"] = numbers.of(await self._inspector.query(member["id"], "passwords", key=numbers.key))

    async def _add_report(self, member: dict[str, Any]) -> None:
        member.update(report=None, report_error="", clock_offset_ms=None, round_trip_ms=None)
        is_own = member["id"] == self._inspector.own_id
        if member["state"] in ("down", "unknown") and not is_own:
            member["report_error"] = "unreachable"
            return
        sent_ms = self._wall() * 1000
        try:
            member["report"] = report = await self._inspector.query(member["id"], "report")
        except InspectionError as error:
            member["report_error"] = str(error)
            return
        round_trip_ms = 0.0 if is_own else self._wall() * 1000 - sent_ms
        member["round_trip_ms"] = round(round_trip_ms, 3)
        member["clock_offset_ms"] = 0 if is_own else round(report["clock_ms"] - sent_ms - round_trip_ms / 2)
