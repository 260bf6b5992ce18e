"""`LinkFactory` and `LinkService` on Twisted's endpoints, and what the framework imports."""

import subprocess
import sys

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP4ServerEndpoint, serverFromString

from hypercache import LinkFactory, LinkService, Plugin, connect, handles, listen
from hypercache.errors import ConfigurationError, PluginError
from tests.framework.custom_links import declared
from tests.framework.test_custom_links_large import security
from tests.net.sockets import until
from tests.plugins.conftest import example, plugin_module  # noqa: F401

Ping, Pong = declared("Ping", 0xA0, answer=0xA1), declared("Pong", 0xA1, count=int)


class Counting(Plugin):
    messages = Ping, Pong
    count = 0

    @handles(Ping)
    def ping(self, context, message):
        self.count += 1
        return Pong(self.count)


async def ping(address, settings=None):
    link = await connect(address, Counting.messages, settings=settings)
    try:
        return (await link.request(Ping())).count
    finally:
        link.retire("done")
        await link.when_lost()


@pytest.mark.parametrize("kind", ["plain", "tls", "hmac-sha256"])
@pytest.mark.parametrize(
    "endpoint", ["0", "tcp:0:interface=127.0.0.1", "unix:{}/s", TCP4ServerEndpoint(reactor, 0, 5, "127.0.0.1")]
)
@pytest_twisted.ensureDeferred
async def test_a_service_listens_on_any_endpoint_and_can_start_again(tmp_path, endpoint, kind):
    own, other = security(kind, tmp_path)
    service = LinkService(endpoint.format(tmp_path) if isinstance(endpoint, str) else endpoint, LinkFactory([Counting], own))
    for _ in range(2):
        await service.startService()
        assert [await ping(service.listening.address, other) for _ in range(2)] == [1, 2]
        await service.stopService()
        assert not service.factory.plugins


@pytest_twisted.ensureDeferred
async def test_a_factory_runs_one_instance_while_it_has_a_port(tmp_path):
    factory = LinkFactory([Counting])
    tcp = await serverFromString(reactor, "tcp:0:interface=127.0.0.1").listen(factory)
    service = LinkService(f"unix:{tmp_path}/s", factory)
    await service.startService()
    assert await ping(service.listening.address) == 1
    await service.stopService()
    assert await ping(TCP4ClientEndpoint(reactor, "127.0.0.1", tcp.getHost().port)) == 2
    await tcp.stopListening()
    await until(lambda: not factory.plugins)


@pytest_twisted.ensureDeferred
async def test_a_port_without_protection_serves_only_this_machine(log_lines):
    with pytest.raises(ConfigurationError, match="without any protection"):
        await listen(TCP4ServerEndpoint(reactor, 0), plugins=[Counting])
    hosts = [IPv4Address("TCP", "192.0.2.1", 1), IPv4Address("TCP", "127.0.0.1", 1), IPv6Address("TCP", "::ffff:127.0.0.1", 1)]
    for settings, accepts in (({}, [False, True, True]), ({"security.insecure": True}, [True] * 3)):
        factory = LinkFactory([Counting], settings)
        await factory.start()
        assert [factory.buildProtocol(each) is not None for each in hosts] == accepts
        await factory.stop()
    assert sum("a connection from 192.0.2.1:1 is refused" in line for line in log_lines) == 1


@pytest_twisted.ensureDeferred
async def test_a_service_that_cannot_start_raises_for_twistd():
    class Broken(Plugin):
        def start(self):
            raise OSError("no database")

    port = await listen("127.0.0.1:0")
    with pytest.raises(ConfigurationError, match="cannot listen"):
        LinkService(port.address, LinkFactory([Counting])).startService()
    with pytest.raises(PluginError, match="no database"):
        LinkService("0", LinkFactory([Broken])).startService()
    await port.stop()


@pytest.mark.parametrize(("disabled", "count"), [([], 2), (["tally"], 0)])
@pytest.mark.usefixtures("example")
@pytest_twisted.ensureDeferred
async def test_programs_use_the_installed_frame_layers(log_lines, disabled, count):
    port = await listen("127.0.0.1:0", plugins=[Counting], settings={"plugins.disabled": disabled})
    await ping(port.address, {"plugins.disabled": disabled})
    await port.stop()
    assert sum(" frames" in line for line in log_lines) == count


PROGRAM = """
import sys
from twisted.internet.task import react
from hypercache import LinkFactory, LinkService, Message, MessageStream, Plugin, connect, handles, listen

class Ping(Message, frozen=True):
    TYPE, ANSWER = 0x80, 0x81

class Pong(Message, frozen=True):
    TYPE = 0x81

async def main(reactor):
    own, other = eval(sys.argv[1])
    port = await listen("0", [Ping, Pong], {Ping: lambda *_: Pong()}, own | {"tracing.sample": 1, "log.frames": "all"})
    link = await connect(port.address, [Ping, Pong], settings=other)
    await link.request(Ping())
    await port.stop()
    print(*{name.split(".")[1] for name in sys.modules if name.startswith("hypercache.")})

react(main)
"""
ALLOWED = {
    *("framework", "net", "wire", "config", "interfaces", "plugins", "core", "values", "cluster_state"),
    *("version", "errors", "limits", "releases", "backoff", "token_bucket", "listeners", "waiters", "masking", "levels", "slots"),
    *("private_files", "memory_share"),
    *("_hook_results", "_tasks"),
}
"""The compiled core is one module, and imports ``values``. Of ``cluster_state``, certificates need the ids of workers."""


def test_the_framework_imports_no_stores_commands_or_raft(tmp_path):
    settings = [{name: str(value) for name, value in each.items()} for each in security("tls", tmp_path)]
    done = subprocess.run([sys.executable, "-c", PROGRAM, repr(settings)], capture_output=True, text=True, check=True)
    assert {"framework"} <= set(done.stdout.split()) <= ALLOWED


@pytest_twisted.ensureDeferred
async def test_a_stop_cancels_a_start_that_hangs_and_the_registry_outlasts_it():
    hangs = [Deferred()]

    class Slow(Plugin):
        def start(self):
            self.counter("starts", "Starts.").inc()
            return hangs.pop() if hangs else None

    service = LinkService("0", LinkFactory([Slow]))
    registry = service.factory.registry
    service.startService()
    await service.stopService()
    await service.startService()
    assert registry.get_sample_value("slow_starts_total") == 1
    await service.stopService()
