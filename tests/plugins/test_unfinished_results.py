"""A coroutine, a generator, a Deferred or a wrong type never counts as a plug-in's consent, or as its finished work."""

from concurrent.futures import Future
from math import inf, nan
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

from hypercache.errors import ConfigurationError
from hypercache.plugin_loader import Plugins
from hypercache.plugin_loader.commands import checked_command
from hypercache.plugin_loader.containment import contained
from hypercache.resp.replies import OK
from hypercache.resp.table import command
from hypercache.store_plugins.calls import PluginCalls
from tests.harness.simulated import SimulatedCluster
from tests.plugins.test_containment import logged, plugin
from tests.resp.exchange import EngineClient, request

pytestmark = pytest.mark.few_slots


def plain(result):
    return result


async def coroutine(result=None):
    return result


def generator(result=None):
    yield result


async def async_generator(result=None):
    yield result


def are_linked(verdict=plain, authentication=plain, *, secrets=b"aa", proves=True, trusting=None, expires=inf):
    """Return whether two nodes exchange data. The functions wrap the provider's results; "later" delays them."""
    pending = []

    def wrapped(wrap, result):
        if wrap != "later":
            return wrap(result)
        pending.append(Deferred())
        return pending[-1].addCallback(lambda _: result)

    def provider(settings, node_id, wall):
        own = secrets[node_id - 1 : node_id] * 32

        def authenticate(handshake):
            def verify(proof):
                return handshake.dialled == trusting or wrapped(verdict, proof == own)

            return wrapped(authentication, plugin(proof=own, keys=(bytes(32), bytes(32)), expires=expires, verify=verify))

        return plugin(required=True, proves=proves, key_id=str, authenticate=authenticate)

    plugins = contained(Plugins(auth_providers={"faulty": plugin(provider=provider)}), Clock())
    cluster = SimulatedCluster(2, "security.auth=faulty", plugins=plugins)
    for _ in range(20):
        if pending:
            pending.pop(0).callback(None)
        cluster.run(0.05)
    messages = cluster.send(1, "SUBSCRIBE", "news")
    cluster.run(0.2)
    cluster.send(2, "PUBLISH", "news", "x")
    cluster.run(0.2)
    return len(messages) == 2


@pytest.mark.medium
@pytest.mark.parametrize("verdict", [int, coroutine, succeed, "later"])
def test_each_side_waits_for_verify(verdict):
    assert are_linked(verdict)
    assert not are_linked(verdict, secrets=b"ab", trusting=True)
    assert not are_linked(verdict, secrets=b"ab", trusting=False)


@pytest.mark.parametrize(
    "verdict",
    [
        generator,
        async_generator,
        str,
        lambda result: (result, "reason"),
        lambda result: coroutine(coroutine(result)),
        lambda _: Deferred(),
        lambda _: fail(ValueError()),
    ],
)
def test_only_true_accepts_a_proof(verdict):
    assert not are_linked(verdict, secrets=b"ab")


@pytest.mark.parametrize("proves", [True, False])
@pytest.mark.parametrize("authentication", [coroutine, "later"])
def test_handshake_waits_for_authenticate(authentication, proves):
    assert are_linked(authentication=authentication, proves=proves)


@pytest.mark.parametrize("authentication", [generator, bool, lambda _: coroutine(None), lambda _: fail(ValueError())])
def test_invalid_authentication_refuses_the_link(authentication):
    assert not are_linked(authentication=authentication, proves=False)


def test_expiry_that_is_no_time_refuses_the_link():
    assert not are_linked(expires=nan)


@pytest.mark.parametrize(
    "provider", [coroutine, Deferred, lambda: plugin(required=None), lambda: plugin(proves=None), lambda: plugin(key_id=coroutine)]
)
def test_invalid_provider_is_refused_at_the_start(provider):
    with pytest.raises(ConfigurationError, match="of the plug-in faulty"):
        contained(Plugins(auth_providers={"p": plugin(provider=provider)}), Clock()).auth_providers["p"].provider()


@pytest.mark.parametrize("write", [generator, async_generator, lambda _: Future(), lambda _: coroutine(coroutine())])
def test_write_that_a_backend_has_not_run_fails(write, log_lines):
    backend = contained(Plugins(backends={"p": plugin(backend=lambda: plugin(write=write))}), Clock()).backends["p"].backend()
    failures = []
    backend.write([]).addErrback(failures.append)
    assert [each.type for each in failures] == [TypeError]


@pytest.mark.parametrize("receive", [coroutine, generator, async_generator])
def test_layer_that_has_not_run_closes_its_link(receive, log_lines):
    clock, errors = Clock(), []
    (factory,) = contained(Plugins(layers=(plugin(layer=lambda _: plugin(receive=receive)),)), clock).layers
    factory.layer(SimpleNamespace(clock=clock, fail=errors.append)).receive([])
    clock.advance(0)
    assert len(errors) == 1


def test_observer_that_has_not_run_is_reported(log_lines):
    contained(Plugins(audit_observers={"p": plugin(on_event=generator)}), Clock()).audit_observers["p"].on_event(None)
    assert logged(log_lines, "on_event")
    calls = PluginCalls("faulty", Clock(), lambda function, *arguments: function(*arguments))
    assert not calls.attempt_method(plugin(keys_changed=async_generator), "keys_changed", [], may_yield=True)[0]


@pytest.mark.parametrize(("name", "result"), [("find_keys", [1]), ("databases", [b"1"])])
def test_deferred_does_not_hide_keys_or_databases_from_the_acl(name, result):
    faulty = command("plug.get", 2, "readonly", group="plug", **{name: lambda _: succeed(result)})(lambda *_: OK)
    client = EngineClient()
    client.server.process.report_failure = lambda *_: None
    client.server.table = client.server.table.extended([checked_command(faulty)])
    client.connect()
    assert client.raw(request("plug.get", "secret")).startswith(b"-ERR")
