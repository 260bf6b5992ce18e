"""Construction of the authenticators and the audit log of a client port."""

from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.logger import Logger
from zope.interface.exceptions import Invalid
from zope.interface.verify import verifyObject

from hypercache.access._audit_destination import destination_of
from hypercache.access._audit_file import AuditFile
from hypercache.access._authenticators import Authenticators
from hypercache.access._factories import TokenAuthenticatorFactory, authenticator_warnings, factories_named
from hypercache.errors import ConfigurationError
from hypercache.framework._admission import violation
from hypercache.framework._guards import Guard
from hypercache.interfaces import IClientAuthenticator
from hypercache.roles.ordered_services import Step
from hypercache.roles.wiring._tokens import TokenLogins

if TYPE_CHECKING:
    from collections.abc import Iterator

    from twisted.application.service import Service

    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.roles.environment import Environment

_log = Logger()


def client_access(env: Environment, clients: ClientFactory) -> Iterator[Service]:
    """Set both up, and yield their services, which must stop after the clients. Raises ConfigurationError."""
    settings, users = env.settings, clients.server.users
    users.audit.node, users.audit.clock = env.name, env.reactor
    for warning in authenticator_warnings(settings):
        _log.warn("{warning}", warning=warning)
    if settings.audit.file:
        destination = destination_of(settings.audit)
        destination.check(settings.node.data_dir)
        file = AuditFile(destination, users.audit, env.reactor)
        users.audit.on_event.subscribe(file.add)
        yield Step("audit log", destination.start, file.stop)
    for observer in env.plugins.audit_observers.values():
        users.audit.on_event.subscribe(partial(env.stopwatch.call, observer.name, observer.on_event))
    if created := {each.name: _create(env, each) for each in factories_named(settings, env.plugins.authenticators)}:
        if tokens := created.get(TokenAuthenticatorFactory.name):
            users.token_issuers = TokenLogins(tokens)
        watched = {name: env.stopwatch.watched(IClientAuthenticator, each, name) for name, each in created.items()}
        authenticators = Authenticators(watched, clients, clock=env.reactor, wall=env.wall, timer=env.timer)
        users.authenticate_externally = authenticators.begin
        yield Step("authenticators", stop=authenticators.close)


def _create(env: Environment, factory: Any) -> Any:
    created = Guard(factory.name, env.reactor).created(factory, "authenticator", env.settings, env.reactor)
    try:
        verifyObject(IClientAuthenticator, created, tentative=True)
    except Invalid as error:
        raise ConfigurationError(f"resp.authenticators: {factory.name}: {violation(IClientAuthenticator, error)}") from None
    return created
