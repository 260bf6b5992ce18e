"""Cases for `peers`: client, server and function commands."""

from benchmarks.requests import Case

_FEW_COUNT = 10_000


def _cases(*requests: str, before: str = "SET KEY VALUE") -> tuple[Case, ...]:
    """Return cases that are labelled with their full request."""
    return tuple(Case(each, before, False, each.partition(" ")[2], _FEW_COUNT) for each in requests)


_CONNECTIONS = _cases(
    *("AUTH default any", "RESET", "WAIT 0 0", "CLIENT GETNAME", "CLIENT INFO", "CLIENT LIST", "CLIENT KILL ID 99999999"),
    *("CLIENT UNPAUSE", "CLIENT REPLY ON", "CLIENT NO-EVICT OFF", "CLIENT GETREDIR", "CLIENT TRACKINGINFO", "CLIENT TRACKING OFF"),
    *("CLIENT UNBLOCK 99999999", "SUBSCRIBE KEY ; UNSUBSCRIBE SAME", "PSUBSCRIBE KEY ; PUNSUBSCRIBE SAME"),
    *("SSUBSCRIBE KEY ; SUNSUBSCRIBE SAME", "SPUBLISH KEY VALUE", "PUBSUB CHANNELS", "PUBSUB NUMSUB KEY", "PUBSUB NUMPAT"),
    *("PUBSUB SHARDCHANNELS", "PUBSUB SHARDNUMSUB KEY"),
)

_SERVER = _cases(
    *("INFO", "INFO memory", "ROLE", "LASTSAVE", "LOLWUT", "MODULE LIST", "SLOWLOG GET", "SLOWLOG LEN", "SLOWLOG RESET"),
    *("LATENCY LATEST", "LATENCY HISTORY command", "LATENCY RESET", "LATENCY DOCTOR", "LATENCY HISTOGRAM set"),
    *("MEMORY USAGE KEY", "MEMORY STATS", "MEMORY DOCTOR", "CONFIG SET maxmemory-samples 5", "CONFIG RESETSTAT"),
    *("COMMAND COUNT", "COMMAND INFO get", "COMMAND LIST", "COMMAND GETKEYS SET KEY VALUE", "COMMAND GETKEYSANDFLAGS GET KEY"),
    *("ACL WHOAMI", "ACL USERS", "ACL LIST", "ACL GETUSER default", "ACL CAT", "ACL GENPASS", "ACL LOG"),
    "ACL DRYRUN default GET KEY",
)

_FUNCTIONS = _cases("FUNCTION LIST", "FUNCTION STATS", "FUNCTION DUMP", before="FUNCTION LOAD REPLACE LIBRARY")

CASES = {"clients": _CONNECTIONS, "server": _SERVER, "functions": _FUNCTIONS}
