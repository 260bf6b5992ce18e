"""What else is going on while the `commands` benchmark runs a sample of everyday cases."""

from typing import Final

import msgspec

from benchmarks.cases import Data, cases

_CLIENTS_COUNT: Final = 200

EVERYDAY: Final = (
    Data(
        "mix",
        "SET KEY VALUE",
        (
            *cases("GET KEY", "SET KEY VALUE", "SET KEY VALUE EX 1000", "GET KEY; SET KEY VALUE", "INCR count:KEY"),
            *cases("EXPIRE KEY 1000", "MULTI; SET KEY VALUE; EXEC", "EVALSHA SHORT_SHA 1 KEY VALUE", "PUBLISH news VALUE"),
        ),
        members=0,
    ),
    Data("hash", "HSET KEY {MEMBER VALUE}", cases("HGET KEY MEMBER", "HSET KEY MEMBER NEXT")),
    Data("list", "RPUSH KEY {MEMBER}", cases("RPUSH KEY VALUE; LPOP KEY")),
    Data("sorted set", "ZADD KEY {MEMBER MEMBER}", cases("ZINCRBY KEY 1000 MEMBER")),
)


class Variation(msgspec.Struct, frozen=True):
    """A condition under which cases run.

    Attributes:
        settings: the parameters for CONFIG SET.
        store: options of our store, which is then created for this variation. Valkey runs without them.
        login: the request that starts the measured connection.
        bystanders: the request of each other connection. These read whatever they are sent.
        tls: whether clients and links use TLS.
        data: the data and its cases.
    """

    settings: dict[str, str] = msgspec.field(default_factory=dict)
    store: str = ""
    login: str = ""
    bystanders: tuple[str, ...] = ()
    tls: bool = False
    data: tuple[Data, ...] = EVERYDAY


VARIATIONS: Final = {
    "expiry-events": Variation({"notify-keyspace-events": "Ex"}, bystanders=("SUBSCRIBE __keyevent@0__:expired",)),
    "all-events": Variation({"notify-keyspace-events": "KEA"}, bystanders=("PSUBSCRIBE __keyevent@*",)),
    "tracking": Variation(login="CLIENT TRACKING ON"),
    "broadcast-tracking": Variation(bystanders=("HELLO 3; CLIENT TRACKING ON BCAST",)),
    "default-ttl": Variation(store="TTL 1000000"),
    "memory-limit": Variation(
        {"maxmemory": "4gb", "maxmemory-policy": "allkeys-lfu"},
        data=(*EVERYDAY, Data("hash", "HSET KEY {MEMBER VALUE}", cases("OBJECT FREQ KEY"))),
    ),
    # PING shows that the server has read the request.
    "blocked-clients": Variation(
        bystanders=("PING; BLPOP idle:list 0", "PING; XREAD BLOCK 0 STREAMS idle:stream $") * (_CLIENTS_COUNT // 2)
    ),
    "subscribers": Variation(bystanders=("SUBSCRIBE news", *(f"PSUBSCRIBE topic:{n}:*" for n in range(_CLIENTS_COUNT)))),
    "tls": Variation(tls=True),
}
