"""The reason for refusing a replica that would lack data. A feed on any node may give it, as the text of its error."""

from typing import Final

from hypercache.config.data_kinds import described

WOULD_LACK: Final = "the replica would lack "
"""The start of each such reason."""


def would_lack(kind: str, name: bytes, detail: str = "", *, may_support: bool = False) -> str:
    """Return the reason. With ``may_support``, the data would be sent if the replica were known to take it."""
    advice = f"add {kind} to resp.replica_exclude to go without them"
    if may_support:
        advice = f"add {kind} to resp.replica_supports if it can load them, or else to resp.replica_exclude"
    return f"{WOULD_LACK}{described(kind, name, detail)}; {advice}"
