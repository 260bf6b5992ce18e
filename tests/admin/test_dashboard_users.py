"""What the dashboard shows a user, and when a login ends."""

import pytest
import pytest_twisted
from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred

from hypercache.client import Client
from hypercache.cluster_state.state import ControlState
from tests.admin.test_dashboard import encoded, log_in
from tests.net.sockets import until

ANN = ("ACL", "SETUSER", "ann", "reset", "on", ">pw", "+@all", "~*")
ENDINGS = (
    ("ACL SETUSER ann off", "ACL SETUSER ann on"),
    ("ACL DELUSER ann", " ".join(ANN)),
    ("ACL SETUSER ann <pw >other", "ACL SETUSER ann >pw"),
    ("ACL SETUSER ann nopass", "ACL SETUSER ann >pw"),
    ("CLIENT KILL USER ann",),
    ("CLIENT KILL TYPE normal USER ann SKIPME no",),
)


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_a_login_ends_for_good(cluster):
    nodes = await cluster(2)
    await nodes[0].execute(*ANN)
    bystander = await log_in(nodes[1])
    async with Client(f"redis://{nodes[0].service.ports.address_of('resp')}") as operator:
        for commands in ENDINGS:
            calls = [await log_in(node, "ann", "pw") for node in nodes]
            await operator.execute("ACL", "SETUSER", "ann", ">second", "-flushall")
            await operator.execute("CLIENT", "KILL", "USER", "ann", "NAME", "worker")
            for call in calls:
                await call("clients")
            for command in commands:
                await operator.execute(*command.split())
            for call in calls:
                await call("clients", 401)
    await bystander("clients")


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_a_login_ends_with_a_configured_password_or_a_skipped_state(cluster):
    (node,) = await cluster(1, "resp.password=secret")
    call, users = await log_in(node, "default", "secret"), node.service.clients.server.users
    users.password = b"other"
    users.password = b"secret"
    await call("clients", 401)
    call = await log_in(node, "default", "secret")
    node.service.admin_port.state_changed(ControlState(), replace(ControlState(), version=2))
    await call("clients", 401)


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_a_login_ends_with_a_changed_users_file(cluster, tmp_path):
    path, ann, bob = tmp_path / "users", "user ann on >pw +@all ~*", "user bob on >pw +@all ~*"
    path.write_text(f"{ann}\n{bob}")
    nodes = await cluster(2, f"resp.users_file={path}")
    bystanders = [await log_in(node, "bob", "pw") for node in nodes]

    async def write(line):
        before = [node.service.clients.server.users.agreed.get("ann") for node in nodes]
        path.write_text(f"{line}\n{bob}")
        nodes[0].service.parts.cluster.consensus.reread_users()
        await until(lambda: all(node.service.clients.server.users.agreed.get("ann") not in before for node in nodes))

    for line in ("", ann.replace(">pw", ">other"), ann.replace(" on ", " off ")):
        calls = [await log_in(node, "ann", "pw") for node in nodes]
        await write(line)
        await write(ann)
        for call in calls:
            await call("clients", 401)
    for call in bystanders:
        await call("clients")


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_a_request_in_progress_shows_nothing_after_its_login_has_ended(cluster):
    (node,) = await cluster(1)
    await node.execute(*ANN)
    sample = ensureDeferred((await log_in(node, "ann", "pw"))("hotkeys", 401))
    await until(lambda: node.service.clients.server.monitor.is_observed)
    await node.execute("CLIENT", "KILL", "USER", "ann")
    await sample


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_no_page_shows_keys_or_values_outside_the_patterns_and_databases(cluster):
    (node,) = await cluster(1)
    await node.execute("ACL", "SETUSER", "ann", "on", ">pw", "+@all", "-select", "-memory", "~app:*")
    await node.execute("CONFIG", "SET", "slowlog-log-slower-than", 0)
    call, url = await log_in(node, "ann", "pw"), f"redis://{node.service.ports.address_of('resp')}"
    sample = ensureDeferred(call("hotkeys"))
    await until(lambda: node.service.clients.server.monitor.is_observed)
    async with Client(url) as client, Client(f"{url}/1") as other_database:
        await client.execute("SET", "app:1", "mine")
        await client.execute("SET", "hidden:1", "hidden")
        await other_database.execute("SET", "app:hidden", "hidden")
    pages = [await sample, await call("slowlog"), await call("keys"), await call("bigkeys"), await call("clients")]
    assert "hidden" not in str(pages)
    assert ["app:1" in str(each) for each in pages[:3]] == [True] * 3
    assert (await call("key", key=encoded("app:1")))["bytes"] is None
    await call("key", 403, key=encoded("hidden:1"))
