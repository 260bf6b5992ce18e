"""A handler knows its caller's name, and `security.programs` limits a program to some plug-ins."""

import pytest
import pytest_twisted
from msgspec.structs import replace

from hypercache import Message, Plugin, Request, StreamRequest, connect, handles, listen
from hypercache.errors import ConfigurationError, RefusedError, RequestError
from hypercache.net.auth.permissions import Permissions
from hypercache.wire import ErrorCode
from tests.certificates import TestAuthority
from tests.net.peers.secured.nodes import credential, hmac


class Name(Message, frozen=True):
    text: str


class Who(Request[Name], frozen=True):
    pass


class Erase(Request[Name], frozen=True):
    pass


class Follow(StreamRequest[Name], frozen=True):
    pass


class Open(Plugin):
    @handles(Who)
    def who(self, context, message):
        return Name(context.caller)


class Closed(Plugin):
    @handles(Erase)
    def erase(self, context, message):
        return Name("erased")

    @handles(Follow)
    async def follow(self, stream, message):
        await stream.send(Name("secret"))


def with_certificates(directory, name):
    authority = TestAuthority(directory)
    files = authority.server("127.0.0.1"), authority.client(name)
    return [{f"cluster_tls.{each}": getattr(own, each) for each in ("certificate", "key", "ca")} for own in files]


def with_keys(directory, name):
    key = replace(credential("key-of-a-program", seed=2), program=name)
    files = hmac(directory / "all", credential(), key), hmac(directory / "own", key)
    return [dict(each.split("=", 1) for each in settings) for settings in files]


@pytest.mark.parametrize("credentials", [with_certificates, with_keys])
@pytest_twisted.ensureDeferred
async def test_a_program_reaches_only_its_plugins_and_gets_none_of_their_broadcasts(tmp_path, credentials):
    server, client = credentials(tmp_path, "billing")
    port = await listen("127.0.0.1:0", settings=server | {"security.programs": ["billing=open", "ops=*"]}, plugins=[Open, Closed])
    link = await connect(port.address, [Who, Erase, Follow], settings=client | {"node.name": "ops"})
    assert await link.request(Who()) == Name("billing")
    with pytest.raises(RefusedError, match="does not let billing use the plug-in closed") as refusal:
        await link.request(Erase())
    assert refusal.value.code == ErrorCode.NOT_AUTHORIZED
    with pytest.raises(RequestError, match="does not let billing"):
        await anext(link.stream(Follow()))
    assert {name: len(each.peers) for name, each in port.factory.plugins.items()} == {"open": 1, "closed": 0}
    await link.close()
    await port.stop()


@pytest.mark.parametrize(
    ("entries", "names", "allowed"),
    [
        ([], [], "a b"),
        (["one=a"], ["one"], "a"),
        (["one=a"], ["two"], ""),
        (["one=a"], [], ""),
        (["one = a", "one=b"], ["one"], "a b"),
        (["one=*"], ["one"], "a b"),
        (["one=a", "*=b"], ["one"], "a b"),
        (["one=a", "*=b"], ["*"], "b"),
        (["one=*", "two=a"], ["one", "two"], "a"),
        (["one=a"], ["one", "two"], "a"),
    ],
)
def test_the_rule(entries, names, allowed):
    assert [plugin for plugin in "ab" if Permissions(entries).allows(names, plugin)] == allowed.split()


@pytest.mark.parametrize("entry", ["billing", "billing=", "=quota", "billing=quota,presence", "billing=quota presence"])
def test_a_bad_entry_is_refused(entry):
    with pytest.raises(ConfigurationError, match="write PROGRAM=PLUGIN"):
        Permissions([entry])
