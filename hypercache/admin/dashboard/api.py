"""The dashboard's JSON API. Each route is a POST to ``/api/NAME``, and combines the results of queries to the members."""

import time
from base64 import urlsafe_b64decode
from collections import defaultdict
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import zip_longest
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec

from hypercache.admin._limits import TRAFFIC_INTERVALS_COUNT
from hypercache.admin.dashboard._limits import (
    DASHBOARD_COMMAND_SECONDS,
    DASHBOARD_PAGE_COUNT,
    DASHBOARD_REQUESTS_MAX_COUNT,
    DASHBOARD_SCAN_COUNT,
    DASHBOARD_SCANS_MAX_COUNT,
)
from hypercache.admin.dashboard.access import AccessPolicy, ApiError, Logins
from hypercache.admin.dashboard.commands import UserCommands
from hypercache.admin.dashboard.display import key_fields
from hypercache.admin.dashboard.events import merge_events
from hypercache.admin.dashboard.indexes import list_indexes
from hypercache.admin.responses import json_body
from hypercache.admin.traffic import Traffic, summarize
from hypercache.errors import CommandError, InspectionError
from hypercache.limits import TRAFFIC_INTERVAL_SECONDS
from hypercache.resp.acl._audit import COMMAND, DENIED, OK, UNKNOWN, outcome_of, shown
from hypercache.slots import SLOTS, slot_of

if TYPE_CHECKING:
    from twisted.web.server import Request

    from hypercache.admin.cluster_report import ClusterReport
    from hypercache.admin.inspection import Inspector

_WITH_CLIENTS: Final = ("cache", "proxy")


class Arguments(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request. Each route uses some of the fields."""

    user: str = ""
    password: str = ""
    store: Annotated[str, msgspec.Meta(min_length=1)] = "default"
    key: str = ""  # in URL-safe base64
    pattern: str = "*"
    cursor: Annotated[str, msgspec.Meta(max_length=64)] = ""
    slot: Annotated[int, msgspec.Meta(ge=0, lt=SLOTS)] = 0
    seconds: int | None = None
    member: Annotated[str, msgspec.Meta(pattern="^[0-9]{1,20}$")] = "0"
    client: Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)] = 0
    intervals: Annotated[int, msgspec.Meta(ge=1, le=TRAFFIC_INTERVALS_COUNT)] = 1

    def key_bytes(self) -> bytes:
        """Return the decoded key. Raises ApiError if it is malformed."""
        try:
            return urlsafe_b64decode(self.key)
        except ValueError:
            raise ApiError(400, "the key is not in base64") from None


_CHANGES: Final[dict[str, Callable[[Arguments], tuple[bytes | str, ...]]]] = {
    "slowlog/reset": lambda _: (),
    "clients/kill": lambda arguments: (arguments.member, str(arguments.client)),
    "key/delete": lambda arguments: (arguments.store, arguments.key_bytes()),
    "key/expire": lambda arguments: (arguments.store, arguments.key_bytes()),
}
"""The routes that change something, and their arguments for the audit log."""


class DataAccess(msgspec.Struct, frozen=True):
    """Dependencies of the routes for logins and keys. A storage node has none."""

    logins: Logins
    commands: UserCommands
    # Returns the primary (0 for none) and all replicas of a store's slot.
    placement: Callable[[str, int], tuple[int, tuple[int, ...]]]


class Api:
    """Serves the routes. The public ones show what `/stats` shows; the others require a login."""

    def __init__(self, policy: AccessPolicy, inspector: Inspector, cluster: ClusterReport, data: DataAccess | None) -> None:
        self._policy = policy
        self._inspector = inspector
        self._cluster = cluster
        self._optional_data = data
        self._pending = 0
        self._public: dict[str, Callable[[Request, Arguments], Awaitable[Any]]] = {
            "access": self._access,
            "login": self._log_in,
            "logout": self._log_out,
            "history": self._history,
            "events": self._events,
            "links": lambda *_: self._rows("links"),
        }
        self._for_users: dict[str, Callable[[str, Arguments], Awaitable[Any]]] = {
            "slowlog": partial(self._user_rows, "slowlog", _WITH_CLIENTS),
            "slowlog/reset": partial(self._user_rows, "slowlog/reset", _WITH_CLIENTS),
            "clients": partial(self._user_rows, "clients", _WITH_CLIENTS),
            "clients/kill": self._kill_client,
            "hotkeys": self._hot_keys,
            "bigkeys": self._big_keys,
            "indexes": self._indexes,
            "keys": self._keys,
            "key": self._key,
            "key/delete": self._delete,
            "key/expire": self._expire,
        }

    async def respond(self, request: Request, route: str) -> bytes:
        """Return the body of the response, and set its status."""
        self._pending += 1
        try:
            result = await self._dispatch(request, route)
        except ApiError as error:
            request.setResponseCode(error.status)
            result = {"error": str(error)}
        except (CommandError, InspectionError) as error:
            request.setResponseCode(403 if str(error).startswith("NOPERM") else 409)
            result = {"error": str(error)}
        finally:
            self._pending -= 1
        return json_body(request, result, indent=None)

    async def _dispatch(self, request: Request, route: str) -> Any:
        if route not in self._public and route not in self._for_users:
            raise ApiError(404, "no such route")
        if request.method != b"POST":
            request.setHeader("allow", "POST")
            raise ApiError(405, "the method must be POST")
        self._policy.check_origin(request)
        if self._pending > DASHBOARD_REQUESTS_MAX_COUNT:
            raise ApiError(503, "too many requests are in progress")
        try:
            assert request.content is not None
            arguments = msgspec.json.decode(request.content.read(), type=Arguments)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise ApiError(400, f"bad request: {error}") from None
        if route in self._public:
            return await self._public[route](request, arguments)
        logins = self._data.logins
        user = logins.user_of(request)
        changed = tuple(map(shown, _CHANGES[route](arguments))) if route in _CHANGES else None
        outcome = {"outcome": UNKNOWN}
        try:
            result = await self._for_users[route](user, arguments)
        except (ApiError, CommandError, InspectionError) as error:
            outcome = outcome_of(f"-{error}".encode(errors="replace"))
            if str(error).startswith("NOPERM"):
                logins.audit(request, DENIED, user=user, reason="command", object=route)
            raise
        else:
            # A route that changes all members lists those that did not answer.
            outcome = {"outcome": UNKNOWN if isinstance(result, dict) and result.get("missing") else OK}
            # The login may have ended meanwhile.
            logins.user_of(request)
            return result
        finally:
            if changed is not None:
                logins.audit(request, COMMAND, changed, user=user, command=route, **outcome)

    @property
    def _data(self) -> DataAccess:
        if self._optional_data is None:
            raise ApiError(403, "a storage node has no users; open the dashboard of a cache node or a proxy")
        return self._optional_data

    # Public routes

    async def _access(self, request: Request, _: Arguments) -> dict[str, Any]:
        return {"open_user": self._data.logins.open_user(request)}

    async def _log_in(self, request: Request, arguments: Arguments) -> dict[str, Any]:
        return {"token": self._data.logins.log_in(request, arguments.user, arguments.password), "user": arguments.user}

    async def _log_out(self, request: Request, _: Arguments) -> dict[str, Any]:
        self._data.logins.log_out(request)
        return {}

    async def _history(self, _: Request, arguments: Arguments) -> dict[str, Any]:
        last = int(time.time() // TRAFFIC_INTERVAL_SECONDS)
        results, _names, missing = await self._gather("history", _WITH_CLIENTS, count=arguments.intervals)
        histories = [msgspec.convert(each, list[Traffic]) for each in results.values()]
        points = []
        for interval in zip_longest(*histories):
            # A member's history ends with its process, but the others remember how many members there were.
            rates = [each for each in interval if each is not None]
            points.append(summarize(rates) | {"partial": len(rates) < max(each.members for each in rates)})
        return {"interval_seconds": TRAFFIC_INTERVAL_SECONDS, "last": last, "points": points[::-1], "missing": missing}

    async def _events(self, *_: object) -> dict[str, Any]:
        results, _names, missing = await self._gather("events", ("cache",))
        return {"rows": merge_events(results.values()), "missing": missing}

    async def _rows(self, topic: str, types: tuple[str, ...] = (), **arguments: Any) -> dict[str, Any]:
        """Return the rows of all members, and the reason for each member that sent none."""
        results, names, missing = await self._gather(topic, types, **arguments)
        if not results and missing:
            raise InspectionError(next(iter(missing.values())))
        return {
            "rows": [row | {"member": names[each], "member_id": str(each)} for each in results for row in results[each]["rows"]],
            "total": sum(result.get("total", 0) for result in results.values()),
            "cursor": min((result.get("cursor", SLOTS) for result in results.values()), default=SLOTS),
            "missing": missing,
        }

    async def _gather(
        self, topic: str, types: tuple[str, ...], **arguments: Any
    ) -> tuple[dict[int, Any], dict[int, str], dict[str, str]]:
        """Query the members. Return their results and their names by id, and the reason by name for each without a result."""
        names = self._cluster.client_members() if types == _WITH_CLIENTS else self._cluster.members(*types)
        down = dict.fromkeys(self._cluster.down_members(*types), "it is down")
        results, errors = await self._inspector.gather(names, topic, **arguments)
        return results, names, {names[node_id]: reason for node_id, reason in errors.items()} | down

    # Routes for users

    async def _user_rows(self, topic: str, types: tuple[str, ...], user: str, _: Arguments) -> dict[str, Any]:
        return await self._rows(topic, types, timeout=DASHBOARD_COMMAND_SECONDS, user=user)

    async def _kill_client(self, user: str, arguments: Arguments) -> dict[str, Any]:
        return {"closed": await self._inspector.query(int(arguments.member), "clients/kill", user=user, client=arguments.client)}

    async def _hot_keys(self, user: str, arguments: Arguments) -> dict[str, Any]:
        """Add up what each member has seen of a key."""
        sample = await self._user_rows("hotkeys", _WITH_CLIENTS, user, arguments)
        merged: dict[tuple[str, str], dict[str, Any]] = {}
        for row in sample["rows"]:
            empty = {"store": row["store"], "name": row["name"], "key": row["key"], "samples": 0, "per_second": 0, "members": []}
            total = merged.setdefault((row["store"], row["name"]), empty)
            total["samples"] += row["samples"]
            total["per_second"] += row["per_second"]
            total["members"] = sorted({*total["members"], row["member"]})
        return sample | {"rows": list(merged.values())}

    async def _big_keys(self, user: str, arguments: Arguments) -> dict[str, Any]:
        store, cursor = arguments.store, arguments.slot
        return await self._rows("bigkeys", ("cache",), timeout=DASHBOARD_COMMAND_SECONDS, user=user, store=store, cursor=cursor)

    async def _indexes(self, user: str, _: Arguments) -> dict[str, Any]:
        # A proxy knows only the stores that its own clients have selected.
        cluster = await self._cluster.collect() or {"members": ()}
        stores = {name for member in cluster["members"] for name in (member["report"] or {}).get("stores", ())}
        return await list_indexes(self._data.commands, user, stores)

    async def _keys(self, user: str, arguments: Arguments) -> dict[str, Any]:
        store, cursor, count = arguments.store, arguments.cursor or "0", DASHBOARD_PAGE_COUNT
        keys: list[bytes] = []
        for _ in range(DASHBOARD_SCANS_MAX_COUNT):
            scan = ("SCAN", cursor, "MATCH", arguments.pattern, "COUNT", count)
            ((next_cursor, found),) = await self._data.commands.run(user, store, scan)
            cursor, keys = next_cursor.decode(), keys + found
            if cursor == "0" or len(keys) >= DASHBOARD_PAGE_COUNT // 2:
                break
            count = min(4 * count, DASHBOARD_SCAN_COUNT)
        # A slot is scanned as a whole, and may have any number of keys.
        page = keys[:DASHBOARD_SCAN_COUNT]
        by_primary: defaultdict[int, list[bytes]] = defaultdict(list)
        for key in page:
            by_primary[self._data.placement(store, slot_of(key))[0]].append(key)
        rows: list[dict[str, Any]] = []
        for primary, group in by_primary.items():
            described = await self._at_primary(primary, "keys", user=user, store=store, keys=group)
            rows.extend(key_fields(key) | facts for key, facts in zip(group, described, strict=True) if facts)
        return {"rows": rows, "cursor": None if cursor == "0" else cursor, "skipped": len(keys) - len(page)}

    async def _key(self, user: str, arguments: Arguments) -> dict[str, Any]:
        key, store = arguments.key_bytes(), arguments.store
        primary, replicas = self._data.placement(store, slot_of(key))
        value: dict[str, Any] = await self._at_primary(primary, "key", user=user, store=store, key=key, cursor=arguments.cursor)
        others = [str(each) for each in replicas if each != primary]
        return value | key_fields(key) | {"slot": slot_of(key), "primary": str(primary), "replicas": others}

    async def _delete(self, user: str, arguments: Arguments) -> dict[str, Any]:
        return await self._change(user, arguments, "UNLINK")

    async def _expire(self, user: str, arguments: Arguments) -> dict[str, Any]:
        if arguments.seconds is None:
            return await self._change(user, arguments, "PERSIST")
        if arguments.seconds <= 0:
            raise ApiError(400, "the TTL must be at least 1 second")
        return await self._change(user, arguments, "EXPIRE", str(arguments.seconds))

    async def _change(self, user: str, arguments: Arguments, command: str, *options: str) -> dict[str, Any]:
        key, store = arguments.key_bytes(), arguments.store
        primary, _ = self._data.placement(store, slot_of(key))
        return {"changed": await self._at_primary(primary, "key/change", user=user, store=store, request=[command, key, *options])}

    async def _at_primary(self, primary: int, topic: str, **arguments: Any) -> Any:
        """Query a key's primary if it is linked. Otherwise this member runs the commands, which it forwards as usual."""
        target = primary if self._inspector.can_query(primary) else self._inspector.own_id
        return await self._inspector.query(target, topic, timeout=DASHBOARD_COMMAND_SECONDS, **arguments)
