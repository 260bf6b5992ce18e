"""A client of the presence service. Its argument is the address of a cluster port."""

import sys

from twisted.internet.task import react

from hypercache import connect
from hypercache.errors import LinkLostError
from hypercache_presence import MESSAGES, Join, Watch

SETTINGS = {
    "security.auth": "unrevoked",
    "node.id": 400,  # the id in the certificate
    "cluster_tls.certificate": "cluster/certs/program-1.pem",
    "cluster_tls.key": "cluster/certs/program-1.key",
    "cluster_tls.ca": "cluster/certs/ca.pem",
}


async def main(reactor: object) -> None:
    """Join, and print the changes."""
    link = await connect(sys.argv[1], MESSAGES, settings=SETTINGS)
    while True:
        try:
            await link.when_connected()
            await link.request(Join("ada"))
            async with link.stream(Watch()) as changes:
                async for change in changes:
                    print(change)
        except LinkLostError:
            continue


react(main)
