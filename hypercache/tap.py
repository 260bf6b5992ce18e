"""The ``twistd hypercache ROLE`` plug-in: parses the options, reads the settings and builds the service."""

import os
from typing import TYPE_CHECKING, Any

from twisted.logger import Logger, globalLogPublisher
from twisted.python import usage

from hypercache.errors import ConfigurationError, CoreUnavailableError, PluginError, StorageError

try:
    import hypercache.core  # noqa: F401 - most imports below need it, and would fail with a traceback
except CoreUnavailableError as error:
    raise SystemExit(f"hypercache: {error}") from None

from hypercache.config import Settings, read_settings
from hypercache.roles.process.signals import block_signals
from hypercache.roles.process.tuning import gc_paused

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.application.service import IService

    from hypercache.config import Reading
    from hypercache.roles.role import Role

_log = Logger()
_DEFAULTS = Settings()


class NodeOptions(usage.Options):
    """Options common to all roles."""

    # The defaults are in the texts only: an option that is not given must not override the configuration file.
    optParameters = [  # noqa: RUF012 - required by usage.Options
        ["config", "c", None, "TOML configuration file [default: $HYPERCACHE_CONFIG]"],
        ["resp", None, None, f"Client port: PORT, HOST:PORT, a Twisted endpoint, or off [default: {_DEFAULTS.resp.listen}]"],
        ["listen", None, None, f"Cluster port, for other nodes [default: {_DEFAULTS.cluster.listen}]"],
        ["admin", None, None, f"HTTP admin port [default: {_DEFAULTS.admin.listen}]"],
        ["advertise", None, None, "HOST:PORT at which other nodes reach this one [default: the address of the cluster port]"],
        ["data-dir", None, None, f"Data directory [default: {_DEFAULTS.node.data_dir}]"],
        ["name", None, None, "Node name, shown in the log and the status [default: generated]"],
    ]
    longdesc = (
        "A single node needs no options. To add a node, pass --join with the cluster port of any member. "
        "A port without a host listens on localhost only."
    )

    def __init__(self) -> None:
        super().__init__()
        self["join"] = []
        self["set"] = []

    def opt_join(self, address: str) -> None:
        """HOST:PORT of a member to join; repeatable."""
        self["join"].append(address)

    def opt_set(self, override: str) -> None:
        """Override a setting: SECTION.KEY=VALUE; repeatable."""
        self["set"].append(override)

    def postOptions(self) -> None:
        """Read the settings. `makeService` reports their errors, once the role is known."""
        self["settings"] = self.read()

    def read(self) -> Reading:
        """Read the current settings from the file, the environment and the options."""
        options = [
            ("--resp", "resp.listen", self["resp"]),
            ("--listen", "cluster.listen", self["listen"]),
            ("--admin", "admin.listen", self["admin"]),
            ("--advertise", "node.advertise", self["advertise"]),
            ("--data-dir", "node.data_dir", self["data-dir"]),
            ("--name", "node.name", self["name"]),
            ("--join", "cluster.join", ",".join(self["join"]) or None),
            ("--workers", "proxy.workers", self.get("workers")),
        ]
        given = [(option, name, value) for option, name, value in options if value is not None]
        return read_settings(self["config"], self["set"], environment=os.environ, options=given)


class ProxyOptions(NodeOptions):
    """The options of a proxy."""

    optParameters = [  # noqa: RUF012 - required by usage.Options
        ["workers", None, None, "Serve the clients in this many processes, to use as many cores [default: one process]"],
    ]


class Options(usage.Options):
    """One subcommand per role."""

    subCommands = [  # noqa: RUF012 - required by usage.Options
        ["node", None, NodeOptions, "Cache node: stores keys and serves Redis clients"],
        ["proxy", None, ProxyOptions, "Proxy: a single endpoint for the cluster; requires --join"],
        ["storage", None, NodeOptions, "Storage node: persists keys in LMDB, Redis or PostgreSQL"],
    ]

    def postOptions(self) -> None:
        """Require a role."""
        if self.subCommand is None:
            raise usage.UsageError("name a role: twistd hypercache node")


@gc_paused()
def makeService(options: Options) -> IService:
    """Return the service of the chosen role."""
    block_signals()
    # Imported late: a node's modules take half a second to import, which --help should not pay.
    from hypercache.net.reactor.epoll import epoll_reactor
    from hypercache.net.reactor.interfaces import installed_reactor
    from hypercache.net.tracing import mark_traced
    from hypercache.roles.process.launch import Launch
    from hypercache.roles.process.tuning import stop_once, use_monotonic_clock
    from hypercache.roles.settings.validation import validation_errors

    given: NodeOptions = options.subOptions
    reading: Reading = given["settings"]
    name = options.subCommand or "node"
    reactor = installed_reactor()
    errors = validation_errors(reading, name, reactor)
    if errors:
        raise SystemExit("\n".join(f"hypercache: {problem}" for problem in errors))
    for remark in reading.remarks:
        _log.warn("{remark}", remark=remark)
    role: Any = _role(name, has_workers=reading.settings.proxy.workers > 0)

    def read() -> Settings:
        reading = given.read()
        errors = validation_errors(reading, name, reactor)
        if errors:
            raise ConfigurationError("; ".join(errors))
        return reading.settings

    # Must precede the observer with which twistd writes the log.
    globalLogPublisher.addObserver(mark_traced)
    use_monotonic_clock(reactor)
    stop_once(reactor)

    def make(settings: Settings) -> Role:
        # Without twistd as the parent, the node is embedded in a program that has sockets of its own.
        service: Role = role(settings, epoll_reactor(reactor, alone=options.parent is not None))
        return service

    try:
        return Launch(make, reading.settings, read, reactor, options.parent)
    except (ConfigurationError, PluginError, StorageError) as error:
        raise SystemExit(f"hypercache: {reading.placed(str(error))}") from None


def _role(name: str, *, has_workers: bool = False) -> Callable[[Settings, Any], Role]:
    """Return the service class of a role, without importing the other roles."""
    if name == "storage":
        from hypercache.roles.storage import StorageService

        return StorageService
    if name == "proxy" and has_workers:
        from hypercache.roles.workers.supervisor import SupervisorService

        return SupervisorService
    if name == "proxy":
        from hypercache.roles.proxy import ProxyService

        return ProxyService
    from hypercache.roles.node import NodeService

    return NodeService
