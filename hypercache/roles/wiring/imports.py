"""The imports that are connected to a member, for its report."""

from itertools import islice
from typing import TYPE_CHECKING, Any

from hypercache.roles._limits import IMPORT_PROGRESS_MAX_COUNT
from hypercache.transfer.progress_format import ImportProgress

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.net.resp_server.factory import ClientFactory


def import_reports(clients: ClientFactory, now_ms: int) -> list[dict[str, Any]]:
    """Return the fields of each import's `ImportProgress`."""
    return list(islice(_reports(clients, now_ms), IMPORT_PROGRESS_MAX_COUNT))


def _reports(clients: ClientFactory, now_ms: int) -> Iterator[dict[str, Any]]:
    for client in clients.clients.values():
        if client.session.name and (progress := ImportProgress.from_client_name(client.session.name)):
            client.note()
            yield progress.as_json(max(0, now_ms - client.session.last_ms) // 1000)
