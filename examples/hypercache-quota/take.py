"""A client of the quota service. Its arguments are the addresses of cluster ports."""

import asyncio
import sys

from hypercache import connect
from hypercache_quota import ExhaustedError, Take

SETTINGS = {
    "node.id": 400,  # the id in the certificate
    "cluster_tls.certificate": "cluster/certs/program-1.pem",
    "cluster_tls.key": "cluster/certs/program-1.key",
    "cluster_tls.ca": "cluster/certs/ca.pem",
}


async def main() -> None:
    """Take units until none is left."""
    link = await connect(sys.argv[1:], [Take], settings=SETTINGS)
    try:
        while True:
            print(await link.request(Take("ada", units=40)))
    except ExhaustedError as error:
        print(error)
    await link.close()


asyncio.run(main())
