"""The one answer to "may this node serve?" (docs/internals/consistency.md).

`reasons` has the table, and `Serving` has the state. `hypercache.cluster.serving` reports the events and applies the decisions.
"""

from hypercache.serving.reasons import REASONS, Event, Reason, Request, StoreKind, Verdict
from hypercache.serving.state import Decision, Serving

__all__ = ["REASONS", "Decision", "Event", "Reason", "Request", "Serving", "StoreKind", "Verdict"]
