"""Cluster-wide parameters: the values from CONFIG SET that override the settings of every node and proxy.

Each parameter is a last-writer-wins register. A member sends its registers over each new link and after each change, and saves them
in its data directory. They are not in the Raft log, because CONFIG SET must also work without a majority, and on a proxy.

A register's stamp is the wall clock, raised above all stamps that the writer knows. A reset is a register without a value.
"""

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.cluster.clients.barrier import serves_clients
from hypercache.errors import CommandError
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.persistence.overrides import SavedOverrides
from hypercache.wire.messages import ParameterOverride, ParameterOverrides

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.persistence.overrides import OverridesFile
    from hypercache.resp.parameters import Parameters

_log = Logger()


class ClusterOverrides:
    """This member's copy of the overrides (`hypercache.resp.contracts.Overrides`).

    Args:
        parameters: the member's parameters, which must have the values from its settings.
        configured: the cluster-wide parameters by name, each with the text of its setting, or None if that has its default.
        wall: returns Unix seconds.
    """

    def __init__(
        self,
        parameters: Parameters,
        configured: Mapping[str, str | None],
        file: OverridesFile,
        *,
        own_id: int,
        wall: Callable[[], float],
    ) -> None:
        self._parameters = parameters
        self._configured = dict(configured)
        self._file = file
        self._own_id = own_id
        self._wall = wall
        self._own_values = {name: self._read(name) for name in configured}  # the values that a reset returns to
        self._registers: dict[str, ParameterOverride] = {}
        self._links: dict[PeerLink, None] = {}
        self._recover()

    def _recover(self) -> None:
        """Apply the saved overrides. A setting that was edited since the last run replaces its override."""
        saved = self._file.load()
        edited = [name for name, text in self._configured.items() if saved.configured.get(name, text) != text]
        self._registers = {each.name: each for each in saved.overrides}
        self._replace_overrides(edited)
        for register in self._registers.values():
            self._apply(register)
        if edited:
            self._save()

    # Commands and settings

    def all(self) -> dict[str, str]:
        """Return the overriding values by name, sorted."""
        return {name: each.value for name, each in sorted(self._registers.items()) if each.is_set}

    def share(self, names: Iterable[str]) -> bool:
        """Make this member's current values of these parameters the cluster's. Return False if none is cluster-wide."""
        values = {name: self._read(name) for name in map(self._parameters.main_name, names) if name in self._configured}
        self._write(values)
        return bool(values)

    def reset(self, names: Iterable[str]) -> int:
        """Return every member to its own settings, and return how many overrides that removes. Raises CommandError."""
        values: dict[str, None] = {}
        for name in names:
            if (main_name := self._parameters.main_name(name)) not in self._configured:
                raise CommandError(f"ERR '{name}' is not a cluster-wide parameter")
            values[main_name] = None
        removed = len(values.keys() & self.all().keys())
        self._write(values)
        for name in values:
            self._apply(self._registers[name])
        return removed

    def reconfigured(self, name: str, text: str | None) -> None:
        """Record that a reload has changed a parameter. ``text`` is as in ``configured``."""
        if name in self._configured:
            self._configured[name], self._own_values[name] = text, self._read(name)
            self._replace_overrides([name])
            if self._registers:
                self._save()

    def _replace_overrides(self, names: Iterable[str]) -> None:
        """Give edited settings precedence. Removing the overrides instead would return the other members to their old files."""
        overrides = self.all()
        values = {name: self._own_values[name] for name in names if name in overrides}
        for name, value in values.items():
            if value != overrides[name]:
                _log.warn(
                    "the setting for {name} was edited: {value!r} replaces the value {old!r} from CONFIG SET on all nodes",
                    name=name,
                    value=value,
                    old=overrides[name],
                )
        self._write(values)

    def _write(self, values: Mapping[str, str | None]) -> None:
        """Write registers, with None for a reset. The stamp exceeds all known ones, whatever the clocks say."""
        stamp = max([int(self._wall() * 1000), *(each.stamp + 1 for each in self._registers.values())])
        self._merge(
            [ParameterOverride(stamp, self._own_id, value is not None, name, value or "") for name, value in values.items()]
        )

    # Other members

    def handler(self) -> OneWayHandler:
        """Return the handler for ParameterOverrides messages."""
        return OneWayHandler(ParameterOverrides, self._received)

    def link_up(self, link: PeerLink) -> None:
        """Send all registers to a newly linked member."""
        if serves_clients(link):
            self._links[link] = None
            if self._registers:
                link.send(ParameterOverrides(tuple(self._registers.values())))

    def link_down(self, link: PeerLink) -> None:
        """Stop sending changes over a link."""
        self._links.pop(link, None)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Switch to another link to the same member."""
        self.link_down(old)
        self.link_up(new)

    def _received(self, link: PeerLink, message: ParameterOverrides) -> None:
        for register in self._merge(message.overrides):
            self._apply(register)

    # Registers

    def _merge(self, registers: Iterable[ParameterOverride]) -> list[ParameterOverride]:
        """Keep the registers that are newer than the known ones, pass them on, and return them."""
        before, known = self.all(), self._registers
        newer = [each for each in registers if each.name not in known or _order(each) > _order(known[each.name])]
        if not newer:
            return newer
        has_new_names = any(each.name not in known for each in newer)
        known.update({each.name: each for each in newer})
        for link in self._links:
            link.send(ParameterOverrides(tuple(newer)))
        # Applications repeat the same CONFIG SET at each start, which must not cost an fsync on every member.
        if has_new_names or self.all() != before:
            self._save()
        return newer

    def _apply(self, register: ParameterOverride) -> None:
        """Give a parameter its register's value. A register of a later release is only passed on."""
        name = register.name
        if name not in self._configured:
            return
        value = register.value if register.is_set else self._own_values[name]
        if value == self._read(name):
            return
        try:
            self._parameters.set_all([(name, value)])
        except CommandError as refusal:
            _log.error("{name} stays {value!r} on this node: {reason}", name=name, value=self._read(name), reason=refusal.line)
            return
        if value == self._own_values[name]:
            _log.info("{name} is {value!r}, as in this node's settings", name=name, value=value)
        elif self._configured[name] is None:
            _log.info("{name} is {value!r} on all nodes", name=name, value=value)
        else:
            _log.warn(
                "{name} is {value!r} on all nodes, which overrides {own!r} in this node's settings; HYPERCACHE.CONFIG RESET {name} "
                "removes the override",
                name=name,
                value=value,
                own=self._configured[name],
            )

    def _read(self, name: str) -> str:
        return self._parameters.all()[name].read()

    def _save(self) -> None:
        self._file.save(SavedOverrides(tuple(self._registers.values()), self._configured))


def _order(register: ParameterOverride) -> tuple[int, int]:
    return register.stamp, register.origin
