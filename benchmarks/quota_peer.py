"""The clients of `benchmarks.quota`, and the gRPC service. The arguments are the kind of program, and the port that it calls."""

import asyncio
import sys
from itertools import cycle
from typing import Any, Final

import redis.asyncio
from twisted.internet.defer import Deferred
from twisted.internet.task import react

from benchmarks import grpc_peer
from benchmarks.asking import Asking, listen_to_orders, run_requests
from hypercache import connect
from hypercache_quota import Take

_ACCOUNTS: Final = [f"account-{number}" for number in range(1000)]
_UNITS: Final = 1 << 50
_SCRIPT: Final = """
local left = tonumber(ARGV[1]) - tonumber(redis.call('GET', KEYS[1]) or 0)
if left < 1 then return -1 end
redis.call('INCRBY', KEYS[1], 1)
redis.call('EXPIRE', KEYS[1], 3600, 'NX')
return left - 1
"""


async def _ask(reactor: Any, port: str) -> None:
    link, accounts = await connect(port, [Take]), cycle(_ACCOUNTS)
    listen_to_orders(Asking(lambda task: run_requests(lambda: link.request(Take(next(accounts))), task)), reactor)
    await Deferred()


def _serve(api: str, port: int) -> None:
    digest = redis.Redis(port=port).script_load(_SCRIPT)
    client = (redis if api == "threads" else redis.asyncio).Redis(port=port)

    def pipeline(account: bytes) -> Any:
        return client.pipeline(transaction=False).evalsha(digest, 1, b"quota:" + account, _UNITS).wait(2, 1000).execute()

    async def take_later(account: bytes, context: Any) -> bytes:
        return b"%d" % (await pipeline(account))[0]

    if api == "threads":
        grpc_peer.answer_by_threads("-", lambda account, context: b"%d" % pipeline(account)[0])
    else:
        asyncio.run(grpc_peer.answer_by_aio("-", take_later))


def main() -> None:
    """Run until killed."""
    kind, port = sys.argv[1:]
    accounts = cycle(each.encode() for each in _ACCOUNTS)
    if kind == "hypercache":
        react(_ask, [port])
    elif kind == "threads":
        grpc_peer.take_orders("-", port, accounts)
    elif kind == "aio":
        asyncio.run(grpc_peer.ask_by_aio("-", port, accounts))
    else:
        _serve(kind.removeprefix("serve-"), int(port))


if __name__ == "__main__":
    main()
