"""Validation of a role's settings, reporting all errors at once.

``twistd`` runs it before building a role, and ``hypercache config validate`` runs it alone. Each check calls the code that the
component itself uses to read its settings.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import combinations
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.access._audit_destination import destination_of
from hypercache.access._factories import authenticator_warnings, check_authenticators
from hypercache.admin.hosts import allowed_names
from hypercache.cluster.nodes.bootstrap import check_bootstrap
from hypercache.config import ClusterSettings, Reading, Settings, names_in
from hypercache.config.choices import choose
from hypercache.errors import ConfigurationError
from hypercache.net.addresses import advertised_address, parse_address
from hypercache.net.auth.permissions import Permissions
from hypercache.net.auth.providers import check_provider
from hypercache.net.auth.users_file import UsersFile
from hypercache.net.endpoints import endpoint_string, is_same_address, make_endpoint
from hypercache.net.exposure import check_exposure
from hypercache.net.layers.built_in import built_in_layers
from hypercache.net.tls.context import ServerContext, check_settings, read_certificates
from hypercache.net.tracing import make_exporter
from hypercache.persistence.identity import check_directory
from hypercache.persistence.stores.saver import save_points
from hypercache.plugin_loader import Plugins, check_plugin_settings, complaint, load_plugins
from hypercache.proxy.replica_choice import ReadPolicies
from hypercache.raft_driver.settings import raft_options
from hypercache.resp import built_in_commands
from hypercache.resp.acl.catalogue import Catalogue
from hypercache.roles._memory.service import check_limit, sizing_warnings
from hypercache.roles.settings.remote_port import has_remote_port, remote_link_settings
from hypercache.roles.wiring.client_port import clients_memory, event_classes, stores_by_number
from hypercache.roles.wiring.login_guard import check_credentials
from hypercache.roles.wiring.ports import CLUSTER_CLIENTS
from hypercache.roles.workers.assignment import check_workers
from hypercache.storage_tier.backends.registry import backend_named
from hypercache.store import built_in_policies, policy_named

if TYPE_CHECKING:
    from hypercache.net.reactor.interfaces import IReactor

PORTS: Final = {"node": ("resp", "cluster", "admin"), "proxy": ("resp", "cluster", "admin"), "storage": ("cluster", "admin")}
"""The ports of each role."""

_HIGHEST_PORT: Final = 65535


def validation_errors(reading: Reading, role: str, reactor: IReactor) -> list[str]:
    """Return the errors in a role's settings, one line each, prefixed with the origin of the setting.

    The factories of plug-ins check settings only when the role is built. ``role`` is a key of `PORTS`. ``reactor`` is passed on,
    and not run.
    """
    settings = reading.settings
    # Load leniently, to find all failing plug-ins instead of only the first.
    plugins = load_plugins(replace(settings.plugins, strict=False))
    if plugins.failed and settings.plugins.strict:
        # The other checks would report each setting that names such a plug-in.
        return [*reading.faults, *map(complaint, plugins.failed)]
    errors: list[str] = []
    for check in _checks(settings, role, plugins, reactor):
        try:
            check()
        except ConfigurationError as error:
            errors += str(error).splitlines()
    # A setting that failed to parse has its default here, so errors that mention it are only consequences.
    errors = [message for message in errors if reading.misread.isdisjoint(names_in(message))]
    return [*reading.faults, *map(reading.placed, dict.fromkeys(errors))]


def validation_warnings(reading: Reading, role: str) -> list[str]:
    """Return the warnings that a role with valid settings logs at start-up."""
    warnings: list[str] = []
    if role == "node":
        warnings += sizing_warnings(reading.settings.memory.limit, reading.settings.memory.maxmemory)
    if reading.settings.plugins.sections:
        warnings += check_plugin_settings(load_plugins(reading.settings.plugins), reading.settings.plugins)
    return [reading.placed(each) for each in (*warnings, *(authenticator_warnings(reading.settings) if role != "storage" else ()))]


def _checks(settings: Settings, role: str, plugins: Plugins, reactor: IReactor) -> Iterator[Callable[[], object]]:
    """Yield the checks. Each may raise ConfigurationError."""
    ports = (*PORTS[role], "remote") if role == "node" else PORTS[role]
    for section in ports:
        yield partial(make_endpoint, getattr(settings, section).listen, f"{section}.listen", reactor)
        yield partial(check_exposure, settings, [section], uses_users_file=role == "node")
        yield partial(_check_tls, settings, section)
    if role != "storage":
        yield partial(stores_by_number, settings.resp)
        yield partial(event_classes, settings.resp)
        yield partial(clients_memory, settings.memory)
        yield partial(check_limit, settings.memory)
        yield partial(check_authenticators, settings, plugins.authenticators)
        if settings.audit.file:
            yield lambda: destination_of(settings.audit).check(settings.node.data_dir)
    if role == "node" and settings.resp_cluster.listen.strip():
        # Otherwise it uses the interface of ``resp``.
        yield partial(make_endpoint, settings.resp_cluster.listen, f"{CLUSTER_CLIENTS}.listen", reactor)
        yield partial(check_exposure, settings, [CLUSTER_CLIENTS], uses_users_file=True)
    sections = [*ports, *([CLUSTER_CLIENTS] if role == "node" and settings.resp_cluster.listen.strip() else [])]
    for section, other in combinations(sections, 2):
        yield partial(_check_addresses, settings, section, other)
    yield partial(allowed_names, settings)
    yield partial(_check_membership, settings, role)
    yield partial(check_credentials, settings, role)
    yield partial(check_plugin_settings, plugins, settings.plugins)
    yield partial(check_provider, settings, plugins.auth_providers.values())
    yield partial(Permissions, settings.security.programs)
    yield partial(built_in_layers, settings, schema=plugins.schema, count_limited=lambda _: None)
    yield partial(make_exporter, settings.tracing, reactor=reactor, node_id=0)
    for address in settings.cluster.join:
        yield partial(_check_join, address)
    for section in ("node", "resp", CLUSTER_CLIENTS):
        address = getattr(settings, section).advertise
        if address:
            yield partial(advertised_address, address, _HIGHEST_PORT, f"{section}.advertise")
    if role == "node":
        policies = {**built_in_policies(), **plugins.policies}
        yield partial(policy_named, settings.memory.policy, policies, "memory.policy")
        yield partial(save_points, settings.persistence.snapshot_after)
        yield partial(raft_options, settings)
        yield lambda: has_remote_port(settings) and remote_link_settings(settings)
        yield partial(check_bootstrap, settings.cluster)
        if settings.resp.users_file:
            yield partial(_check_users, settings.resp.users_file, plugins)
        if settings.loading.loader:
            yield partial(choose, "loading.loader", settings.loading.loader, plugins.loaders)
    elif role == "proxy":
        yield partial(ReadPolicies, settings.proxy.read_from, settings.proxy.read_from_stores)
        yield partial(check_workers, settings)
    else:
        yield partial(backend_named, settings, plugins.backends, reactor)


def _check_addresses(settings: Settings, section: str, other: str) -> None:
    """Check that two ports do not have the same address."""
    one, two = (getattr(settings, each).listen for each in (section, other))
    first, second = endpoint_string(one, f"{section}.listen"), endpoint_string(two, f"{other}.listen")
    if first is not None and second is not None and is_same_address(first, second):
        raise ConfigurationError(f"{other}.listen = {two!r} is where {section}.listen is already; choose another port")


def _check_tls(settings: Settings, section: str) -> None:
    tls, name, dials = getattr(settings, f"{section}_tls"), f"{section}_tls", section in ("cluster", "remote")
    check_settings(tls, name, dials=dials)
    if tls.certificate:
        ServerContext(read_certificates(tls, name), tls, name)


def _check_membership(settings: Settings, role: str) -> None:
    belongs = check_directory(Path(settings.node.data_dir), settings.node.id, settings.cluster.id)
    if role == "proxy" and not settings.cluster.join:
        raise ConfigurationError("a proxy needs a cluster: pass --join HOST:PORT of a member")
    if role == "storage" and not settings.cluster.join and not belongs:
        raise ConfigurationError("only a cache node can found a cluster; pass --join HOST:PORT of a member")


def _check_users(path: str, plugins: Plugins) -> None:
    UsersFile(path).read(Catalogue(built_in_commands(plugins.commands)))


def _check_join(address: str) -> None:
    try:
        parse_address(address)
    except ConfigurationError as error:
        try:
            hint = f"; did you mean {advertised_address(address, int(ClusterSettings().listen), 'cluster.join')}?"
        except ConfigurationError:
            hint = ""
        raise ConfigurationError(f"cluster.join: {error}{hint}") from None
