"""Blocking RESP connection to a HyperCache, Redis or Valkey server, with access to the raw byte stream."""

import socket
import ssl
import threading
import time
from contextlib import contextmanager, suppress
from multiprocessing.connection import wait
from typing import TYPE_CHECKING, Any, Final, Self
from weakref import ref

import hiredis
import msgspec
from hiredis import ReplyError as ReplyError

from hypercache.caching._tokens import TokenError, TokenSource, expiry_of
from hypercache.client.servers import display_address, parse_servers
from hypercache.errors import ConfigurationError, TransferError
from hypercache.limits import TRANSFER_BATCH_BYTES
from hypercache.masking import masked_repr
from hypercache.resp.execution._reserved import TOO_MANY_CLIENTS
from hypercache.transfer._limits import TRANSFER_TIMEOUT_SECONDS
from hypercache.transfer._renewal import Renewal
from hypercache.transfer.port_probe import CLIENT_PORT, explain_failure

if TYPE_CHECKING:
    from collections.abc import Iterator

Argument = bytes | str | int

_INCOMPLETE: Final = object()
_SILENCE_SECONDS: Final = 2.0
_HANDSHAKE_SECONDS: Final = 10.0
"""Limit for the TLS handshake, which a Redis server without TLS never answers."""
_RENEWAL_SECONDS: Final = 0.1
"""How often an idle connection looks for a new token."""


class ConnectionLostError(TransferError):
    """The server cannot be reached, or has closed the connection."""

    def __init__(self, text: str, connection: Connection) -> None:
        super().__init__(text)
        self.connection = connection


class TokenExpiredError(TransferError):
    """The password is a token that has expired, so no further attempt can succeed."""


class _NotRespError(TransferError):
    """The server speaks another protocol."""


class Server(msgspec.Struct, frozen=True):
    """A server's URL and its TLS options. Any of them turns TLS on."""

    url: str
    ca: str | None = None
    certificate: str | None = None
    key: str | None = None
    password: str | None = None  # used if the URL has none
    server_name: str | None = None  # the name that the server's certificate must have; by default the host
    tls: bool = False
    psync_command: str = "PSYNC"  # a provider may enable it under another name
    tokens: TokenSource | None = None  # used instead of `password`

    def __repr__(self) -> str:
        return masked_repr(self, ("password",))

    @property
    def has_tls_options(self) -> bool:
        """Whether TLS is used whatever the URL says."""
        return bool(self.tls or self.ca or self.certificate or self.server_name)

    def tls_context(self) -> ssl.SSLContext:
        """Return the TLS settings. Raises ConfigurationError if a file or the server name is unusable."""
        try:
            context = ssl.create_default_context(cafile=self.ca)
            # Python sets this flag, which refuses a CA without keyUsage. Nodes accept one.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            if self.certificate is not None:
                context.load_cert_chain(self.certificate, self.key)
            (self.server_name or "").encode("idna")
        except UnicodeError:
            raise ConfigurationError(f"{self.server_name!r} is not a valid server name") from None
        except OSError as error:
            raise ConfigurationError(f"the certificates cannot be used: {error}") from None
        return context


class CommandParser:
    """Incremental parser of RESP values."""

    def __init__(self) -> None:
        self._reader = hiredis.Reader(notEnoughData=_INCOMPLETE)

    def parse(self, data: bytes) -> list[Any]:
        """Return the values that ``data`` completes. Raises hiredis.ProtocolError."""
        self._reader.feed(data)
        return list(iter(self._reader.gets, _INCOMPLETE))


def pack(*arguments: Argument) -> bytes:
    """Encode a command."""
    packed: bytes = hiredis.pack_command(arguments)  # type: ignore[arg-type]  # the stub allows one argument only
    return packed


class Connection:
    """An authenticated connection. Raises TransferError or ConfigurationError if it cannot be opened.

    With a token file, it logs in again whenever that changes: before its next commands, or in a thread while it is idle.
    """

    def __init__(self, server: Server, address: tuple[str, int] | None = None) -> None:
        parsed = parse_servers(server.url)
        self.server = server
        self.address = host, port = address or parsed.addresses[0]  # `address` names another node with the same credentials
        self.name = display_address((host, port))
        self.user = parsed.user or "default"
        self.database = parsed.database  # as given in the URL; it is not selected
        self._renewal: Renewal | None = None
        self._lock = threading.RLock()  # for the socket, which that thread uses too
        source = None if parsed.password else server.tokens
        try:
            self._password = (parsed.password or server.password) if source is None else source.current()
        except TokenError as error:
            raise TransferError(str(error)) from None
        self._is_renewable = source is not None
        context = server.tls_context() if parsed.is_secure or server.has_tls_options else None
        self._connect()
        try:
            if context is not None:
                self._start_tls(context)
            # A server that requires a password would log PING as a denial.
            greeting = self._ping("HELLO" if self._password else "PING")
            if str(greeting).startswith(TOO_MANY_CLIENTS):
                # A reserved connection does not answer PING before a login.
                self.socket.close()
                self._connect()
                if context is not None:
                    self._start_tls(context)
            self._log_in(greeting, parsed.user, self._password)
        except (ConnectionLostError, _NotRespError) as error:
            self.socket.close()
            if port and (cause := explain_failure(self.address, CLIENT_PORT, error.__cause__, used_tls=context is not None)):
                raise ConnectionLostError(cause, self) from None
            raise
        except TransferError:
            self.socket.close()
            raise
        if source is not None:
            self._renewal = Renewal(source, parsed.user, self._password or "")
            threading.Thread(target=_keep_renewing, args=(ref(self),), name="token renewal", daemon=True).start()

    @property
    def has_expired(self) -> bool:
        """Whether the connection has logged in with a token that has expired by now."""
        return expiry_of((self._password or "") if self._renewal is None else self._renewal.token) <= time.time()

    def _connect(self) -> None:
        host, port = self.address
        self._parser = CommandParser()
        self._replies: list[Any] = []
        with self._errors():
            try:
                self.socket = socket.create_connection((host, port), TRANSFER_TIMEOUT_SECONDS) if port else _unix_socket(host)
            except UnicodeError:
                raise TransferError(f"{host} is not a valid host name") from None
            if port:
                self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def call(self, *arguments: Argument) -> Any:
        """Run a command and return its reply. Raises TransferError for an error reply."""
        reply = self.attempt(*arguments)
        if isinstance(reply, ReplyError):
            name = arguments[0].decode() if isinstance(arguments[0], bytes) else arguments[0]
            raise TransferError(f"{self.name} refused {name}: {reply}")
        return reply

    def attempt(self, *arguments: Argument) -> Any:
        """Run a command and return its reply, which may be a `ReplyError`."""
        self.send(pack(*arguments))
        return self.replies(1)[0]

    def send(self, data: bytes) -> None:
        """Write encoded commands."""
        with self._lock, self._errors():
            if self._renewal is not None:
                if auth := self._renewal.command():
                    self.socket.sendall(pack(*auth))
                self._renewal.count(CommandParser().parse(data))
            self.socket.sendall(data)

    def replies(self, count: int) -> list[Any]:
        """Wait for the next replies."""
        with self._lock:
            while len(self._replies) < count:
                self._read()
            found, self._replies = self._replies[:count], self._replies[count:]
        return found

    def _read(self) -> None:
        try:
            replies = self._parser.parse(self.receive(TRANSFER_BATCH_BYTES))
        except hiredis.ProtocolError:
            raise _NotRespError(f"{self.name} does not speak RESP; give its client port, with rediss:// for TLS") from None
        self._replies += replies if self._renewal is None else self._renewal.others(replies)

    def end_renewal(self) -> Renewal | None:
        """Stop sending AUTH, before the caller reads the raw stream. Return the renewal, which the caller may continue."""
        with self._lock:
            while self._renewal is not None and self._renewal.awaits_only_own_replies:
                self._read()
            renewal, self._renewal = self._renewal, None
        return renewal

    def _renew_while_idle(self) -> bool:
        """Send AUTH if that is due, and read its reply unless others come first. Return whether to go on."""
        with self._lock:
            if self._renewal is None or self.socket.fileno() < 0:
                return False
            if auth := self._renewal.command():
                self.socket.sendall(pack(*auth))
            if self._renewal.awaits_only_own_replies and self.is_readable(0):
                self._read()
        return True

    def is_readable(self, seconds: float) -> bool:
        """Wait until `receive` has bytes or an error. Return False if the time ends first."""
        return bool((isinstance(self.socket, ssl.SSLSocket) and self.socket.pending()) or wait([self.socket], seconds))

    def receive(self, size: int) -> bytes:
        """Wait for raw bytes, and return at most ``size`` of them."""
        with self._errors():
            data = self.socket.recv(size)
        if not data:
            raise ConnectionLostError(f"{self.name} closed the connection{self._expiry_hint()}", self)
        return data

    def info(self, section: str) -> dict[str, str]:
        """Return the fields of an INFO section."""
        return parse_info(self.call("INFO", section))

    def shares(self, section: str, field: str, other: Connection) -> bool:
        """Return whether both servers report the same identifier in a field of INFO. One of all zeros identifies nothing."""
        replies = [each.attempt("INFO", section) for each in (self, other)]
        ours, theirs = (parse_info(each).get(field, "") if isinstance(each, bytes) else "" for each in replies)
        return ours == theirs and bool(ours.strip("0"))

    def _start_tls(self, context: ssl.SSLContext) -> None:
        self.socket.settimeout(_HANDSHAKE_SECONDS)
        with self._errors():
            self.socket = context.wrap_socket(self.socket, server_hostname=self.server.server_name or self.address[0])
        self.socket.settimeout(TRANSFER_TIMEOUT_SECONDS)

    def _ping(self, command: str) -> Any:
        """Return the reply to a first command, so that no password is sent to the wrong kind of port."""
        self.send(pack(command))
        # A port for nodes ignores it without closing the connection, but a busy server is silent too.
        is_plain_tcp = self.address[1] and not isinstance(self.socket, ssl.SSLSocket)
        is_silent = is_plain_tcp and not self.is_readable(_SILENCE_SECONDS)
        if is_silent and (cause := explain_failure(self.address, CLIENT_PORT, None, used_tls=False)):
            raise TransferError(cause)
        return self.replies(1)[0]

    def _log_in(self, greeting: object, user: str | None, password: str | None) -> None:
        if password is not None:
            reply = self.attempt("AUTH", *([user] if user else []), password)
            if isinstance(reply, ReplyError):
                kind = TokenExpiredError if self.has_expired and not self._is_renewable else TransferError
                raise kind(f"{self.name} refused AUTH: {reply}{self._expiry_hint()}")
        elif str(greeting).startswith("NOAUTH"):
            scheme = "rediss" if isinstance(self.socket, ssl.SSLSocket) else "redis"
            raise TransferError(f"{self.name} requires a password; write {scheme}://USER:PASSWORD@{self.name}")

    def _expiry_hint(self) -> str:
        if not self.has_expired:
            return ""
        advice = "" if self._is_renewable else ", so put it in a file that is renewed, and give --token-file or --from-token-file"
        return f"; the token has expired{advice}"

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise ConnectionLostError(f"the connection to {self.name} failed: {error}{self._expiry_hint()}", self) from error


def _keep_renewing(reference: ref[Connection]) -> None:
    # The connection's user learns of a failure at its next command.
    with suppress(TransferError, OSError, ValueError):
        while (connection := reference()) is not None and connection._renew_while_idle():
            del connection
            time.sleep(_RENEWAL_SECONDS)


def parse_info(reply: bytes) -> dict[str, str]:
    """Return the fields of an INFO reply."""
    return dict(line.split(":", 1) for line in reply.decode(errors="replace").splitlines() if ":" in line)


def _unix_socket(path: str) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(TRANSFER_TIMEOUT_SECONDS)
    try:
        connection.connect(path)
    except OSError:
        connection.close()
        raise
    return connection
