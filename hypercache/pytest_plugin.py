"""The pytest fixture ``hypercache_node``: real nodes for testing applications."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

import pytest

from hypercache.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from twisted.internet.defer import Deferred

    from hypercache.cli.dev.reusable import ReusableCluster
    from hypercache.framework.reconnecting_link import ReconnectingLink
    from hypercache.wire import Message

_MARKER: Final = "hypercache_node"
_NODES_MAX_COUNT: Final = 20
_RUNNING_MAX_COUNT: Final = 4
"""How many sets of options keep their processes. Those of the least recently used are stopped, except for the default node."""


@dataclass(frozen=True)
class RunningNode:
    """The address of a node.

    Attributes:
        host: the host of the client port.
        port: the number of the client port.
        ca: the file of the CA certificate if the port uses TLS.
        password: the default user's password, if it has one.
        pid: the process id, for tests that kill or pause the node.
        nodes: in the fixture's value, all nodes of the cluster, starting with this one.
        cluster_address: HOST:PORT of the cluster port.
        admin_url: the URL of the admin port, to which a path such as ``/metrics`` is added.
        redis_cluster_port: the number of the port for Redis Cluster clients.
    """

    host: str
    port: int
    ca: Path | None = field(default=None, compare=False)
    password: str | None = field(default=None, compare=False, repr=False)
    pid: int = field(default=0, compare=False)
    nodes: tuple[RunningNode, ...] = field(default=(), compare=False, repr=False)
    cluster_address: str = field(default="", compare=False, repr=False)
    admin_url: str = field(default="", compare=False, repr=False)
    redis_cluster_port: int = field(default=0, compare=False, repr=False, kw_only=True)
    _owner: Any = field(default=None, compare=False, repr=False)  # the `_TestCluster`
    _index: int = field(default=0, compare=False, repr=False)

    @property
    def url(self) -> str:
        """The address as a URL for redis-py, with the password and the CA certificate."""
        login = f":{quote(self.password, safe='')}@" if self.password else ""
        address = f"{login}{self.host}:{self.port}/0"
        return f"redis://{address}" if self.ca is None else f"rediss://{address}?ssl_ca_certs={quote(str(self.ca))}"

    def connect(
        self,
        messages: Iterable[type[Message]] = (),
        handlers: Mapping[type[Message], Any] | None = None,
        settings: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> Deferred[ReconnectingLink]:
        """Call `hypercache.connect` with the cluster port, its certificates and its keys. The link closes when the test ends."""
        from hypercache.framework.programs import connect

        given = {**self._owner.cluster.program_settings(), **(settings or {})}
        return connect(self.cluster_address, messages, handlers, given, **options).addCallback(self._owner.adopt)

    def restart(self, plugins: str | os.PathLike[str] | None = None) -> RunningNode:
        """Stop the node gracefully, start it again, and wait until it is in sync. Return it with its new ``pid``.

        ``plugins`` replaces the directory that the marker has given to this node. The call blocks; under a reactor, use
        ``deferToThread``.
        """
        self._owner.cluster.restart(self._index, _directory(plugins, self._owner.root))
        restarted: RunningNode = self._owner.nodes()[self._index]
        return restarted

    def log(self) -> str:
        """Return what the node's current process has logged."""
        return str(self._owner.cluster.local.members[self._index].output())


class _TestCluster:
    """A cluster during one test."""

    def __init__(self, cluster: ReusableCluster, root: Path) -> None:
        self.cluster = cluster
        self.root = root
        self._links: list[ReconnectingLink] = []

    def nodes(self) -> tuple[RunningNode, ...]:
        from hypercache.cli.dev.cluster import HOST

        return tuple(
            RunningNode(
                HOST,
                member.ports["resp"],
                self.cluster.local.ca,
                self.cluster.password or None,
                member.pid,
                cluster_address=f"{HOST}:{member.ports['cluster']}",
                admin_url=f"http://{HOST}:{member.ports['admin']}",
                redis_cluster_port=member.ports["resp_cluster"],
                _owner=self,
                _index=index,
            )
            for index, member in enumerate(self.cluster.local.members)
        )

    def adopt(self, link: ReconnectingLink) -> ReconnectingLink:
        self._links.append(link)
        return link

    def close_links(self) -> None:
        for link in self._links:
            link.cut("the test has ended")


@dataclass(frozen=True)
class _Options:
    nodes: int = 1
    tls: bool = False
    overrides: tuple[str, ...] = ()
    plugins: tuple[Path | None, ...] = ()


_DEFAULT: Final = _Options()


class _Clusters:
    """One cluster per set of options, for all tests of a process."""

    def __init__(self, directories: pytest.TempPathFactory) -> None:
        self._directories = directories
        self._clusters: dict[_Options, ReusableCluster] = {}  # the least recently used first

    def reset(self, options: _Options = _DEFAULT, test: pytest.Item | None = None) -> RunningNode:
        """Return the first node of a cluster in the state of a new one."""
        # pytest loads this plug-in in every run, and most need no node.
        from hypercache.cli.dev.reusable import ReusableCluster

        cluster = self._clusters.pop(options, None)
        if cluster is None:
            cluster = ReusableCluster(
                self._directories.mktemp("hypercache"), options.nodes, options.overrides, tls=options.tls, plugins=options.plugins
            )
        self._clusters[options] = cluster
        for each in list(self._clusters)[:-_RUNNING_MAX_COUNT]:
            if each != _DEFAULT:
                self._clusters[each].stop()
        cluster.reset()
        for library in filter(None, map(sys.modules.get, ("hypercache.caching", "hypercache_caching"))):
            library.clear_process_state()
        in_test = _TestCluster(cluster, Path() if test is None else test.config.rootpath)
        if test is not None:
            test.addfinalizer(in_test.close_links)
        nodes = in_test.nodes()
        return replace(nodes[0], nodes=nodes)

    def stop(self) -> None:
        """Kill all nodes."""
        for cluster in self._clusters.values():
            cluster.stop()


def _options_of(test: pytest.Item) -> _Options:
    """Merge the markers of a test, its class and its module; the closest wins. Raises ConfigurationError if one is invalid."""
    from hypercache.cli.dev.reusable import as_overrides

    given: dict[str, Any] = {"nodes": 1, "tls": False, "plugins": None}
    settings: dict[str, Any] = {}
    for marker in reversed(list(test.iter_markers(_MARKER))):
        if unknown := [*marker.args, *(marker.kwargs.keys() - {*given, "settings"})]:
            raise ConfigurationError(f"the marker takes the keyword arguments nodes, tls, settings and plugins, not {unknown[0]!r}")
        if not isinstance(more := marker.kwargs.get("settings") or {}, Mapping):
            raise ConfigurationError(f'settings must be a dict such as {{"memory.maxmemory": "10mb"}}, not {more!r}')
        given |= marker.kwargs
        settings |= more
    if type(given["nodes"]) is not int or not 1 <= given["nodes"] <= _NODES_MAX_COUNT:
        raise ConfigurationError(f"nodes must be a number from 1 to {_NODES_MAX_COUNT}, not {given['nodes']!r}")
    if not isinstance(given["tls"], bool):
        raise ConfigurationError(f"tls must be True or False, not {given['tls']!r}")
    plugins = given["plugins"] if isinstance(given["plugins"], list | tuple) else [given["plugins"]] * given["nodes"]
    if len(plugins) != given["nodes"]:
        raise ConfigurationError(f"plugins must be one directory, or a list of {given['nodes']}: one for each node")
    directories = tuple(_directory(each, test.config.rootpath) for each in plugins)
    return _Options(given["nodes"], given["tls"], as_overrides(settings), directories if any(directories) else ())


def _directory(given: object, root: Path) -> Path | None:
    """Return the directory of a node's plug-ins. Raises ConfigurationError if it has none."""
    if given is None:
        return None
    if not isinstance(given, str | os.PathLike) or not (root / given / "hypercache" / "plugins").is_dir():
        raise ConfigurationError(f"plugins: {given!r} is no directory that contains hypercache/plugins; paths start at {root}")
    return root / given


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker."""
    config.addinivalue_line(
        "markers", f"{_MARKER}(nodes=1, tls=False, settings=None, plugins=None): the options of the fixture hypercache_node"
    )


@pytest.fixture(scope="session")
def _hypercache_process(tmp_path_factory: pytest.TempPathFactory) -> Iterator[_Clusters]:
    clusters = _Clusters(tmp_path_factory)
    yield clusters
    clusters.stop()


@pytest.fixture
def _hypercache_test(request: pytest.FixtureRequest) -> Any:
    return request.node


@pytest.fixture
def hypercache_node(_hypercache_test: pytest.Item, _hypercache_process: _Clusters) -> RunningNode:
    """A HyperCache node without keys, stores, users or scripts; `port`, `host` and `url` say where it is.

    The marker ``hypercache_node(nodes=3, tls=True, settings={"memory.maxmemory": "10mb"})`` gives its options.
    """
    try:
        return _hypercache_process.reset(_options_of(_hypercache_test), _hypercache_test)
    except ConfigurationError as error:
        raise pytest.fail.Exception(f"hypercache_node: {error}", pytrace=False) from None
