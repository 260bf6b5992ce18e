"""HyperLogLogs."""

from typing import Final

from tests.resp.families.family import Family

_MANY: Final = " ".join(f"element{number}" for number in range(300))
_MORE: Final = " ".join(f"{number}" for number in range(5000))

HYPERLOGLOGS: Final = Family(
    states={
        "missing": "",
        "few": "pfadd K a b c|pfadd L c d",
        "many": f"pfadd K {_MANY}|pfadd L {_MORE}",
        "a string": "set K v|set L w",
        "a list": "rpush K v",
    },
    templates=(
        "pfadd K|pfadd K a|pfadd K a b q r|pfadd K ''|pfcount K|pfcount K L|pfcount nokey|pfcount",
        "pfmerge N K L|pfmerge K L|pfmerge N|pfmerge",
        f"pfadd K {_MANY}|pfadd K {_MORE}",
    ),
    # Skip bytes 8 to 15, which hold the cached cardinality.
    reads=("getrange K 0 7", "getrange K 16 -1", "getrange N 16 -1", "type K"),
)
