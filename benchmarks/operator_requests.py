"""Cases for `peers`: client, server and function commands, and rarer options of key commands."""

from __future__ import annotations

from benchmarks.requests import Case

_ENTRIES = "XADD KEY 1-1 field VALUE ; XADD SAME 2-1 field VALUE ; XGROUP CREATE SAME workers 0"
_WORKERS = f"{_ENTRIES} ; XGROUP CREATECONSUMER SAME workers one"
_IDS = f"RPUSH KEY {' '.join(map(str, range(20)))} ; MSET {' '.join(f'weight:{each} {each * 7 % 20}' for each in range(20))}"
_SCRIPT = "SCRIPT LOAD READS"
_LIBRARY = "FUNCTION LOAD REPLACE LIBRARY"
_PLACES = "GEOADD places 13 38 one 13 38.000001 two ; ZADD places KEY SAME"
_FEW_COUNT = 10_000


def _cases(*requests: str, before: str = "SET KEY VALUE", once: bool = False) -> tuple[Case, ...]:
    """Return cases that are labelled with their full request."""
    return tuple(Case(each, before, once, each.partition(" ")[2], _FEW_COUNT) for each in requests)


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

_SCRIPTS = (
    *_cases("EVAL_RO READS 1 KEY", "EVALSHA_RO READS_SHA 1 KEY", "SCRIPT LOAD READS", "SCRIPT EXISTS READS_SHA", before=_SCRIPT),
    *_cases("FCALL reads 1 KEY", "FCALL_RO reads 1 KEY", "FUNCTION LIST", "FUNCTION STATS", "FUNCTION DUMP", before=_LIBRARY),
)

_OPTIONS = (
    *_cases("OBJECT IDLETIME KEY", "OBJECT REFCOUNT KEY", "RESTORE KEY 0 DUMPED_HASH REPLACE"),
    *_cases("MOVE KEY 1", once=True),
    *_cases("SORT KEY BY weight:*", "SORT KEY GET weight:*", "SORT KEY STORE to", before=_IDS),
    *_cases("XADD KEY NOMKSTREAM * field VALUE", "XADD KEY MINID 1 * field VALUE", "XTRIM KEY MINID 1", before=_ENTRIES),
    *_cases("XSETID KEY 9999999999999-9", "XGROUP SETID KEY workers 0", "XGROUP CREATECONSUMER KEY workers one", before=_ENTRIES),
    *_cases("XGROUP DESTROY KEY workers", "XADD KEY 9-9 field VALUE", before=_ENTRIES, once=True),
    *_cases("XINFO CONSUMERS KEY workers", before=_WORKERS),
    *_cases("XGROUP DELCONSUMER KEY workers one", before=_WORKERS, once=True),
    *_cases("GEOSEARCH places FROMLONLAT 13 38 BYRADIUS 1 m ASC", before=_PLACES),
    *_cases("FLUSHDB"),
)

CASES = {"clients": _CONNECTIONS, "server": _SERVER, "functions": _SCRIPTS, "options": _OPTIONS}
