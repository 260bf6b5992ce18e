import json
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest
import pytest_twisted
from twisted.internet.defer import succeed
from twisted.internet.threads import deferToThread

from hypercache import Node
from hypercache.cluster.control.control_plane import ControlPlane
from tests.net.sockets import until


class Member(Node):
    """An embedded node with an admin port."""

    @property
    def service(self):
        return self._running

    @property
    def admin(self):
        return self.service.ports.address_of("admin")

    async def http(self, path, data=None, **headers):
        """Return the status, the headers and the body, decoded if it is JSON. With ``data``, the request is a POST."""
        body = None if data is None else json.dumps(data).encode()
        request = Request(f"http://{self.admin}{path}", body, {"content-type": "application/json", **headers})

        def send():
            try:
                response = build_opener(ProxyHandler({})).open(request, timeout=60)
            except HTTPError as error:
                response = error
            with response:
                is_json = response.headers["content-type"] == "application/json"
                return response.status, response.headers, json.load(response) if is_json else response.read()

        return await deferToThread(send)

    async def json(self, path):
        return (await self.http(path))[2]


def is_serving(router, store, count):
    return len(set(router.view.primaries)) == count and router.waiting_of(store) is None


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """Return a function that starts a cluster in this process. Its members are named n1, n2 and so on."""
    nodes = []

    async def start(count, *overrides):
        given = {
            "admin.listen": "0",
            "resp.listen": "0",
            "cluster.sharding": "on",
            **dict(each.split("=", 1) for each in overrides),
        }
        for number in range(1, count + 1):
            join = {"cluster.join": [nodes[0].address]} if nodes else {}
            nodes.append(Member({"node.data_dir": tmp_path / str(number), "node.name": f"n{number}", **given, **join}))
            await nodes[-1].start()
        servers = [node.service.clients.server for node in nodes]
        await until(lambda: all(is_serving(server.router, server.keyspace.by_index(0), count) for server in servers))
        await until(lambda: all(server.users.settled for server in servers))
        return nodes

    yield start
    # The last node would wait for another to take over its slots.
    monkeypatch.setattr(ControlPlane, "step_back", lambda self: succeed(False))
    for node in reversed(nodes):
        pytest_twisted.blockon(node.stop())
