"""The source keeps the versions of only those values whose changes can be deltas."""

from types import SimpleNamespace

import pytest

from hypercache.remote.source.encoder import RecordEncoder
from tests.core.test_deltas import logging_node


@pytest.mark.parametrize(("entry_bytes", "is_kept"), [(10, False), (10_000, True)])
def test_version_of_a_stream_is_kept_only_if_it_is_large(entry_bytes, is_kept):
    node, client = logging_node("list")
    client.run("XADD", "orders", "*", "item", "x" * entry_bytes)
    encoder, section = RecordEncoder(), SimpleNamespace(batches=[], large=[])
    encoder.encode(node.store, [b"orders"], section)
    assert node.store.operation_log.leads_to(b"orders", node.store.table.stamp_of(b"orders")) == is_kept
    assert (encoder.size_of(node.store, b"orders") == len(b"orders")) == is_kept
