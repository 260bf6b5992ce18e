"""A proxy's credentials are valid for its workers, and for no other member."""

import msgspec
import pytest

from hypercache.cluster_state.worker_ids import worker_id, worker_number
from hypercache.errors import AuthenticationError
from hypercache.limits import WORKERS_MAX_COUNT
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.identity import mismatch
from hypercache.wire import NodeType
from tests.net.auth.handshakes import CLUSTER, DIALLER_ID, handshakes, key, provider

WORKER = worker_id(DIALLER_ID, 3)
CLAIMS = [(WORKER, NodeType.PROXY, True), (WORKER, NodeType.CACHE, False), (worker_id(DIALLER_ID + 1, 3), NodeType.PROXY, False)]


def claiming(node_id, node_type, key_id="main", **options):
    _, listener = handshakes(key_id, **options)
    return msgspec.structs.replace(listener, hello=msgspec.structs.replace(listener.hello, node_id=node_id, node_type=node_type))


def test_worker_ids_are_part_of_the_protocol():
    assert worker_id(1, 1) == 0x9650F6FE9159F00
    numbers = range(1, WORKERS_MAX_COUNT + 1)
    assert [worker_number(1, worker_id(1, each)) for each in numbers] == list(numbers)
    assert worker_number(1, 1) == worker_number(1, worker_id(1, 1) - 1) == worker_number(2, worker_id(1, 1)) == 0


@pytest.mark.parametrize(("node_id", "node_type", "is_accepted"), CLAIMS)
def test_a_certificate_covers_only_the_workers_of_its_node(node_id, node_type, is_accepted):
    handshake = claiming(node_id, node_type, secure=True, certificate=CertificateIdentity(CLUSTER, DIALLER_ID))
    assert (mismatch(handshake) is None) == is_accepted


@pytest.mark.parametrize(("node_id", "node_type", "is_accepted"), CLAIMS)
def test_a_bound_key_covers_only_the_workers_of_its_node(node_id, node_type, is_accepted):
    listener, handshake = provider([key("own", DIALLER_ID)]), claiming(node_id, node_type, "own")
    if is_accepted:
        assert listener.authenticate(handshake).proof
    else:
        with pytest.raises(AuthenticationError, match="belongs to node"):
            listener.authenticate(handshake)


def test_a_worker_must_use_the_key_of_its_proxy():
    keys = [key(), key("own", DIALLER_ID)]
    assert provider(keys, WORKER).key_id() == "own"
    with pytest.raises(AuthenticationError, match="has a key of its own"):
        provider(keys).authenticate(claiming(WORKER, NodeType.PROXY))
