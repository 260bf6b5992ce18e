"""The reasons that are set on one node, and the decisions that follow from them. Times are monotonic seconds."""

from math import inf
from typing import Final, NamedTuple

from hypercache.listeners import Listeners
from hypercache.serving.reasons import (
    CUT_OFF,
    NO_MAJORITY,
    REASONS,
    VIEW_UNCONFIRMED,
    Event,
    Reason,
    Request,
    StoreKind,
    Verdict,
)


class Decision(NamedTuple):
    """What happens to a request, and why."""

    verdict: Verdict
    text: str = ""
    error: str = ""  # the error reply; empty unless the request is refused


class _Cause(NamedTuple):
    since: float
    text: str


_SERVE: Final = Decision(Verdict.SERVE)


class Serving:
    """Decides whether a node serves, holds or refuses a request.

    Attributes:
        changed: called with each event that has set or cleared a reason. Readers on hot paths keep the decision until then.
    """

    def __init__(self) -> None:
        self.changed: Listeners[[Event]] = Listeners()
        self._causes: dict[str, _Cause] = {}  # by the name of each reason that is set
        self._last: dict[Event, float] = {}

    def record(self, event: Event, now: float, detail: str = "") -> None:
        """Apply an event. Repeating one changes only its time and its detail."""
        self._last[event] = now
        before = self._causes.copy()
        for reason in REASONS:
            if event in reason.cleared_by:
                self._causes.pop(reason.name, None)
            elif event in reason.set_by:
                self._causes[reason.name] = _Cause(min(now, self.since(reason)), reason.text.format(detail))
        if self._causes != before:
            self.changed(event)

    # State

    def is_set(self, reason: Reason) -> bool:
        """Return whether a reason applies now."""
        return reason.name in self._causes

    def since(self, reason: Reason) -> float:
        """Return since when a reason has been set; infinity if it is not."""
        cause = self._causes.get(reason.name)
        return inf if cause is None else cause.since

    def last(self, *events: Event) -> float:
        """Return when the latest of some events happened; minus infinity if none has."""
        return max(self._last.get(event, -inf) for event in events)

    def texts(self) -> dict[str, str]:
        """Return the text of each reason that is set, by its name, in the order of the table."""
        return {reason.name: self._causes[reason.name].text for reason in REASONS if self.is_set(reason)}

    # Decisions

    def decide(self, store: StoreKind, request: Request) -> Decision:
        """Decide on a new request."""
        if not self._causes:
            return _SERVE
        if reason := self._first(Verdict.REFUSE, store, request):
            text = self._causes[reason.name].text
            sentence = f"this node {text.removeprefix('it ')}" if text.startswith("it ") else text
            return Decision(Verdict.REFUSE, text, f"{reason.code} {sentence}")
        reason = self._first(Verdict.HOLD, store, request)
        return _SERVE if reason is None else Decision(Verdict.HOLD, self._causes[reason.name].text)

    def holds(self, store: StoreKind, request: Request) -> bool:
        """Return whether some reason holds a request, even if another one refuses it."""
        return bool(self._causes) and self._first(Verdict.HOLD, store, request) is not None

    def is_interrupted(self, began: float) -> bool:
        """Return whether this node has stalled or lost its majority since a request began."""
        return self.last(Event.STALLED, Event.MAJORITY_LATE, Event.CONFIRMATION_FAILED) > began

    def decide_interrupted(self, began: float) -> Verdict:
        """Decide whether a request that began at a time may still be sent to the leader.

        After a stall or a lost majority, the request's sender may have given it up and sent later ones through another node. It has
        not if this node was never marked down, which is known once the view is confirmed.
        """
        if not self.is_interrupted(began):
            return Verdict.SERVE
        if self.last(Event.REPLACED, Event.CUT_OFF) >= began or self.is_set(CUT_OFF):
            return Verdict.REFUSE
        return Verdict.HOLD if self.is_set(VIEW_UNCONFIRMED) or self.is_set(NO_MAJORITY) else Verdict.SERVE

    def _first(self, verdict: Verdict, store: StoreKind, request: Request) -> Reason | None:
        for reason in filter(self.is_set, REASONS):
            for rule in reason.rules:
                if rule.verdict is verdict and request in rule.requests and store in rule.stores:
                    return reason
        return None
