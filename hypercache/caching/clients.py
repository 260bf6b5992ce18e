"""Creates redis-py clients from URLs, and hides the differences between the kinds of client."""

import inspect
import math
import os
import ssl
from collections.abc import Callable, Hashable
from functools import cache
from typing import Any, Final
from urllib.parse import parse_qs, unquote, urlsplit

import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.connection import parse_url
from redis.retry import Retry
from redis.sentinel import Sentinel, SentinelConnectionPool, SentinelManagedSSLConnection

from ._credentials import TokenProvider, renewing
from .forking import ProcessState
from .limits import CACHED_SOCKET_TIMEOUT_SECONDS, SENTINEL_TIMEOUT_SECONDS

Address = tuple[str, int]
SyncClient = redis.Redis | redis.RedisCluster
AsyncClient = redis.asyncio.Redis | redis.asyncio.RedisCluster
Client = SyncClient | AsyncClient

_DEFAULT_PORT: Final = 6379
_DEFAULT_URL: Final = f"redis://localhost:{_DEFAULT_PORT}"
_SENTINEL_SCHEMES: Final = {"sentinel": "redis", "redis+sentinel": "redis", "rediss+sentinel": "rediss"}
_SENTINEL_FORM: Final = "redis+sentinel://[user:password@]host:port,host:port/name[/db]"
_TIMEOUTS: Final = dict.fromkeys(("socket_timeout", "socket_connect_timeout"), CACHED_SOCKET_TIMEOUT_SECONDS)
_CREDENTIALS: Final = ("username", "password", "credential_provider")


def is_sentinel_url(url: str) -> bool:
    """Return whether a URL names Sentinels."""
    return url.partition("://")[0].lower() in _SENTINEL_SCHEMES


def verifying(url: str, options: dict[str, Any]) -> dict[str, Any]:
    """Return the options for a URL, with the check of the host name that redis-py 5 leaves out by default."""
    if not url.lower().startswith("rediss://"):
        return options
    requirement = (options | parse_url(url)).get("ssl_cert_reqs", "required")  # type: ignore[no-untyped-call]
    return {"ssl_check_hostname": requirement not in (None, "none", ssl.CERT_NONE), **options}


def sentinel_pool(url: str, **defaults: Any) -> SentinelConnectionPool:
    """Return a pool for the primary that a Sentinel URL names. Raises ValueError if the URL is malformed."""
    scheme, _, rest = url.partition("://")
    rest, _, query = rest.partition("?")
    location, _, path = rest.partition("/")
    credentials, at, hosts = location.rpartition("@")
    name, _, db = path.strip("/").partition("/")
    try:
        parts = [urlsplit(f"//{host.strip()}") for host in hosts.split(",")]
        addresses = [(each.hostname or "", each.port or _DEFAULT_PORT) for each in parts]
    except ValueError:
        addresses = []
    if not addresses or not all(host for host, _ in addresses) or name.isdigit() or not (db or "0").isdigit():
        raise ValueError(f"a Sentinel URL must have the form {_SENTINEL_FORM}")
    scheme = _SENTINEL_SCHEMES[scheme.lower()]
    plain_url = f"{scheme}://{credentials}{at}/{db}?{query}"
    options = verifying(plain_url, defaults) | parse_url(plain_url)  # type: ignore[no-untyped-call]
    finding = {option: value for option, value in options.items() if option in _CREDENTIALS or option.startswith("ssl_")}
    finding |= {option: min(options.get(option) or math.inf, SENTINEL_TIMEOUT_SECONDS) for option in _TIMEOUTS}
    if scheme == "rediss":
        options["connection_class"], finding["ssl"] = SentinelManagedSSLConnection, True
    # Without retries, the next node is asked at once.
    sentinel = Sentinel(addresses, sentinel_kwargs={**finding, "retry": Retry(NoBackoff(), 0)})
    return SentinelConnectionPool(unquote(name) or "mymaster", sentinel, **options)  # type: ignore[no-untyped-call]


class DefaultClients(ProcessState):
    """The clients for ``$HYPERCACHE_URL``. A forked process has its own, because a pool's lock may be held at the fork."""

    def _reset(self) -> None:
        self.at = cache(_client_at)


def _client_at(url: str, token_file: str = "") -> redis.Redis:
    options: dict[str, Any] = {**_TIMEOUTS}
    if token_file and not (parts := urlsplit(url)).password and "password" not in parse_qs(parts.query):
        # redis-py refuses a provider together with a user.
        options["credential_provider"] = TokenProvider(token_file, unquote(parts.username or ""))
        url = url.replace(parts.netloc, parts.netloc.rpartition("@")[2], 1)
    if is_sentinel_url(url):
        return redis.Redis(connection_pool=renewing(sentinel_pool(url, **options)))
    client = redis.Redis.from_url(url, **verifying(url, options))
    renewing(client.connection_pool)
    return client


_default_clients: Final = DefaultClients()


def resolve(client: Client | Callable[[], Client] | None) -> Any:
    """Return the client that a user's argument stands for."""
    if client is None:
        return _default_clients.at(os.environ.get("HYPERCACHE_URL", _DEFAULT_URL), os.environ.get("HYPERCACHE_TOKEN_FILE", ""))
    given: Any = client() if callable(client) and not isinstance(client, Client) else client
    if issubclass(type(given), Client):
        return given
    # An object that forwards to a client may be bound to another one later, and state belongs to the client.
    target = getattr(given.execute_command, "__self__", None)
    return target if isinstance(target, Client) else given


def is_async(client: Any) -> bool:
    """Return whether a client is one of ``redis.asyncio``."""
    return hasattr(client, "__await__") or inspect.iscoroutinefunction(client.execute_command)


def is_cluster(client: Any) -> bool:
    """Return whether a client is a ``RedisCluster``."""
    return hasattr(client, "get_node_from_key")


def connection_limit(client: Any) -> float:
    """Return how many connections a client may open to one server."""
    if getattr(client, "single_connection_client", False) or getattr(client, "connection", None) is not None:
        return 1
    pool = getattr(client, "connection_pool", None)
    return getattr(pool, "max_connections", None) or client.get_connection_kwargs().get("max_connections") or math.inf


def may_expire(client: Any) -> bool:
    """Return whether the server may close a client's connections because their token has expired."""
    options = client.get_connection_kwargs() if hasattr(client, "get_connection_kwargs") else {}
    return options.get("credential_provider") is not None


def socket_timeout(client: Any) -> float:
    """Return how long a client waits for a reply."""
    return client.get_connection_kwargs().get("socket_timeout") or math.inf


def identity(client: Any) -> Hashable | None:
    """Return what is equal for clients that reach the same store in the same way, or None if that is unknown."""
    options = getattr(getattr(client, "connection_pool", None), "connection_kwargs", None)
    if not isinstance(options, dict) or not (options.get("host") or options.get("path")):
        return None
    if not isinstance(options.get("credential_provider"), TokenProvider | None):
        return None
    return tuple(map(options.get, ("host", "port", "path", "db", "socket_timeout", *_CREDENTIALS)))


def address_of(client: Any, key: str) -> Address | None:
    """Return the node to which a cluster or Sentinel client currently sends a key, or None."""
    if not is_cluster(client):
        return getattr(getattr(client, "connection_pool", None), "master_address", None)
    try:
        node = client.get_node_from_key(key)
    except redis.exceptions.RedisClusterException:
        return None
    return node.host, node.port


def synchronous_client(client: Any, key: str) -> redis.Redis:
    """Return a new client with one connection, to the node that any kind of client uses for a key. The caller must close it."""
    connection = tracking_connection(client, address_of(client, key))
    pool = redis.ConnectionPool(connection_class=lambda **_: connection, max_connections=1, protocol=3)
    return redis.Redis.from_pool(pool)


def tracking_connection(client: Any, address: Address | None) -> Any:
    """Return a new synchronous RESP3 connection with the store, credentials and TLS options of any kind of client."""
    given, pool = client.get_connection_kwargs(), getattr(client, "connection_pool", None)
    if address is None and (is_cluster(client) or hasattr(pool, "master_address")):
        raise LookupError("the client does not know the primary")
    kind = getattr(pool, "connection_class", None) or given.get("connection_class", object)
    names = ("db", "client_name", "encoding", "encoding_errors", *_CREDENTIALS)
    options = {name: given[name] for name in names if name in given}
    # Some versions of the hiredis parser mistake replies for push messages.
    options |= {**_TIMEOUTS, "protocol": 3, "parser_class": redis._parsers._RESP3Parser}
    if given.get("path"):
        return redis.UnixDomainSocketConnection(given["path"], **options)  # type: ignore[abstract, no-untyped-call]
    options["host"], options["port"] = address or (given.get("host", "localhost"), given.get("port", _DEFAULT_PORT))
    if given.get("ssl") or issubclass(kind, redis.SSLConnection | redis.asyncio.SSLConnection):
        accepted = inspect.signature(redis.SSLConnection.__init__).parameters
        tls = {name: value for name, value in given.items() if name.startswith("ssl_") and name in accepted}
        return redis.SSLConnection(**options, **tls)
    return redis.Connection(**options)  # type: ignore[no-untyped-call]
