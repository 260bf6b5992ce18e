"""Converts the directives of a ``redis.conf`` that decide who can connect, and how. Each is carried over or refused."""

import re
import ssl
from hashlib import sha256
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn

from twisted.internet.endpoints import quoteStringArgument

from hypercache.errors import CommandError, ConfigurationError
from hypercache.net.addresses import ANYWHERE, format_address, is_ip_address
from hypercache.net.auth.users_file import UsersFile
from hypercache.net.tls.context import CIPHERS
from hypercache.private_files import private_opener
from hypercache.resp.acl.rules import User, changed

ACCESS_DIRECTIVES: Final = frozenset(
    (
        *("port", "bind", "protected-mode", "unixsocket", "unixsocketperm", "unixsocketgroup", "user", "aclfile"),
        *("tls-port", "tls-cert-file", "tls-key-file", "tls-ca-cert-file", "tls-ca-cert-dir", "tls-auth-clients"),
        *("tls-protocols", "tls-ciphers", "tls-ciphersuites", "tls-replication", "tls-cluster", "rename-command"),
    )
)

_LOOPBACK: Final = ("127.0.0.1", "::1")
_ALL_IPV4, _ALL_IPV6 = ANYWHERE
_HOST_SPELLINGS: Final = {"*": _ALL_IPV4, "::*": _ALL_IPV6, "localhost": _LOOPBACK[0]}
_PROTOCOLS: Final = frozenset(("tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3"))
_TLS_13_SUITES: Final = ("TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256", "TLS_AES_128_GCM_SHA256")
_HASH_MARKS: Final = {">": "#", "<": "!"}


class Directive(NamedTuple):
    """One line of the file."""

    name: str
    arguments: list[str]
    origin: str  # file and line

    @property
    def value(self) -> str:
        """The arguments as one text."""
        return " ".join(self.arguments)


class Access:
    """Adds to the ``settings`` and ``remarks`` of a conversion. ``users_file`` receives the ``user`` lines."""

    def __init__(self, directives: list[Directive], users_file: Path | None, settings: dict[str, Any], remarks: list[str]) -> None:
        self._last = {each.name: each for each in directives}
        self._user_lines = [each for each in directives if each.name == "user"]
        self._users_file = users_file
        self._settings = settings
        self._remarks = remarks

    def convert(self) -> None:
        """Convert the directives. Raises ConfigurationError if one is invalid, or if the result would allow more."""
        if "rename-command" in self._last:
            self._refuse("rename-command", "commands cannot be renamed; remove these lines, and deny the commands with ACL rules")
        port, tls_port = self._port("port", "6379"), self._port("tls-port", "0")
        if tls_port:
            self._convert_tls()
        has_login = self._convert_users()
        hosts = _hosts(self._value("bind", "* -::*"))
        if (port or tls_port) and hosts:
            self._settings["resp.listen"] = format_address(self._host(hosts, has_login=has_login), tls_port or port)
            unused = [*["port"] * bool(port and tls_port), *["unixsocket"] * bool(self._value("unixsocket"))]
            self._remarks += [f"{name}: a node has one client port" for name in unused]
        else:
            # Every user of the machine could reach these ports.
            self._settings |= {"resp.listen": self._unix_socket(), "cluster.listen": "off", "admin.listen": "off"}
        if self._requires_certificates or self._is_on("tls-replication", "no") or self._is_on("tls-cluster", "no"):
            self._settings["cluster.listen"] = "off"

    def write_users(self) -> None:
        """Write the users file, if there are users. Raises OSError, also if it exists."""
        if self._user_lines and self._users_file:
            with open(self._users_file, "x", encoding="utf-8", opener=private_opener) as file:
                file.writelines(" ".join(["user", each.arguments[0], *_rules(each)]) + "\n" for each in self._user_lines)

    # Values

    def _value(self, name: str, default: str = "") -> str:
        return self._last[name].value if name in self._last else default

    def _refuse(self, name: str, reason: str) -> NoReturn:
        raise ConfigurationError(f"{self._last[name].origin}: {name}: {reason}")

    def _choice(self, name: str, default: str, choices: dict[str, Any]) -> Any:
        value = self._value(name, default).lower()
        if value not in choices:
            self._refuse(name, f"must be one of {', '.join(choices)}")
        return choices[value]

    def _is_on(self, name: str, default: str) -> bool:
        return bool(self._choice(name, default, {"yes": True, "no": False}))

    def _port(self, name: str, default: str) -> int:
        value = self._value(name, default)
        if not re.fullmatch(r"[0-9]{1,5}", value):
            self._refuse(name, "must be a port number")
        return int(value)

    # Addresses

    def _host(self, hosts: list[str], *, has_login: bool) -> str:
        """Return the host that covers most of the addresses on which Redis serves clients, and no others."""
        if self._is_on("protected-mode", "yes") and not has_login:
            local = dict(zip(ANYWHERE, _LOOPBACK, strict=True))
            hosts = [local.get(each, each) for each in hosts if each in (*ANYWHERE, *_LOOPBACK)] or [_LOOPBACK[0]]
        outside = [each for each in hosts if each not in _LOOPBACK]
        if outside and not has_login and not self._requires_certificates:
            self._remarks.append("protected-mode no: an exposed port needs resp.password, or security.insecure = true")
        if _ALL_IPV4 in hosts and _ALL_IPV6 in hosts:
            return _ALL_IPV6
        host = _ALL_IPV4 if _ALL_IPV4 in hosts else next((each for each in outside or hosts if each != _ALL_IPV6), None)
        if host is None:
            self._refuse("bind", "a port on all IPv6 addresses would accept IPv4 too; give one address, or add *")
        dropped = [each for each in hosts if each != host and (host != _ALL_IPV4 or ":" in each)]
        self._remarks += [f"bind {each!a}: a node has one client port" for each in dropped]
        return host

    def _unix_socket(self) -> str:
        path, mode = self._value("unixsocket"), self._value("unixsocketperm", "0")
        if not path:
            return "off"
        if not re.fullmatch(r"0*[0-7]{1,3}", mode):
            self._refuse("unixsocketperm", "must be an octal mode, such as 700")
        if self._value("unixsocketgroup") and int(mode, 8) & 0o070:
            self._refuse("unixsocketgroup", "remove it, and give the socket's directory that group and the setgid bit")
        endpoint = f"unix:{quoteStringArgument(path)}"  # type: ignore[no-untyped-call]
        # With 0, Redis leaves the mode to the umask.
        return f"{endpoint}:mode={mode}" if int(mode, 8) else endpoint

    # TLS

    @property
    def _requires_certificates(self) -> bool:
        return self._settings.get("resp_tls.clients") == "require"

    def _convert_tls(self) -> None:
        if not self._value("tls-cert-file"):
            self._refuse("tls-port", "requires tls-cert-file")
        files = {"certificate": "tls-cert-file", "key": "tls-key-file", "ca": "tls-ca-cert-file"}
        self._settings |= {f"resp_tls.{key}": self._value(name) for key, name in files.items() if self._value(name)}
        clients = self._choice("tls-auth-clients", "yes", {"yes": "require", "no": "none", "optional": "optional"})
        self._settings["resp_tls.clients"] = clients
        if clients != "none" and self._value("tls-ca-cert-dir"):
            self._refuse("tls-ca-cert-dir", "put its certificates into one file, and name only that, in tls-ca-cert-file")
        protocols = set(self._value("tls-protocols").lower().split()) or _PROTOCOLS
        if not protocols <= _PROTOCOLS:
            self._refuse("tls-protocols", "must be a list of TLSv1, TLSv1.1, TLSv1.2 and TLSv1.3")
        if "tlsv1.3" in protocols and "tlsv1.2" not in protocols:
            self._settings["resp_tls.minimum"] = "1.3"
        elif self._value("tls-ciphers") and not _ciphers(self._value("tls-ciphers")) >= _ciphers(CIPHERS.decode()):
            self._refuse("tls-ciphers", f"must allow {CIPHERS.decode()}; remove it, or set tls-protocols TLSv1.3")
        suites = self._value("tls-ciphersuites")
        if suites and not {each.strip().upper() for each in suites.split(":")}.issuperset(_TLS_13_SUITES):
            self._refuse("tls-ciphersuites", f"must allow {':'.join(_TLS_13_SUITES)}; remove it")

    # Users

    def _convert_users(self) -> bool:
        """Return whether clients must log in."""
        has_password = bool(self._value("requirepass"))
        if self._user_lines:
            users = self._convert_user_lines()
        elif acl_file := self._value("aclfile"):
            # Redis reads it after it has changed to its directory.
            self._settings["resp.users_file"] = path = str(Path(self._value("dir"), acl_file))
            if not (has_password or self._requires_certificates):
                # The file may be on another machine. A node refuses to expose the port if the file requires no login.
                return True
            users = UsersFile(path).read(None)
        else:
            users = {}
        if "default" not in users:
            return has_password
        # In Redis, the rules of the default user replace requirepass.
        self._settings.pop("resp.password", None)
        return not (users["default"].enabled and users["default"].nopass)

    def _convert_user_lines(self) -> dict[str, User]:
        """Return the users by name."""
        if self._value("aclfile"):
            self._refuse("aclfile", "cannot be combined with user lines")
        if self._users_file is None:
            self._refuse("user", "users need a file of their own; convert again with --users FILE")
        users: dict[str, User] = {}
        for line in self._user_lines:
            name = line.arguments[0]
            if name in users or name.split() != [name]:
                raise ConfigurationError(f"{line.origin}: user: the name is defined twice, is empty or has a space")
            try:
                users[name] = changed(User(), [each.encode() for each in _rules(line)], None)
            except CommandError as error:
                # The rule itself may be a mistyped password.
                raise ConfigurationError(f"{line.origin}: user: a rule is invalid: {error.line.rpartition(': ')[2]}") from None
        self._settings["resp.users_file"] = str(self._users_file.absolute())
        return users


def _hosts(bind: str) -> list[str]:
    """Return the hosts of a ``bind`` line, each in one spelling. The optional ones come last, because they may not exist."""
    words = [each.removeprefix("-") for each in sorted(bind.split(), key=lambda each: each.startswith("-"))]
    return [str(ip_address(each)) if is_ip_address(each) else _HOST_SPELLINGS.get(each.lower(), each) for each in words]


def _rules(line: Directive) -> list[str]:
    """Return the rules of a ``user`` line for a users file. Passwords are hashed, because that format has no quoting."""
    rules: list[str] = []
    for rule in line.arguments[1:]:
        if rule[:1] in _HASH_MARKS:
            rules.append(_HASH_MARKS[rule[0]] + sha256(rule[1:].encode()).hexdigest())
        elif len(rule.split()) > 1 and not rule.startswith("("):
            raise ConfigurationError(f"{line.origin}: user: only a password or a selector may have a space")
        else:
            rules += rule.split()
    return rules


def _ciphers(cipher_list: str) -> set[str]:
    """Return the ciphers that an OpenSSL cipher list allows; none if it is invalid."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        context.set_ciphers(cipher_list)
    except ssl.SSLError:
        return set()
    return {each["name"] for each in context.get_ciphers()}
