"""The setting ``security.programs``, which limits programs to some plug-ins."""

from typing import TYPE_CHECKING, Final

from hypercache.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterable

ANY: Final = "*"


class Permissions:
    """The plug-ins of each program. Without entries, all programs reach all plug-ins.

    Each entry is ``PROGRAM=PLUGIN``, in which either may be ``*``. Raises ConfigurationError for any other.
    """

    def __init__(self, entries: Iterable[str] = ()) -> None:
        self._plugins: dict[str, set[str]] = {}
        for entry in entries:
            program, _, plugin = (each.strip() for each in entry.rpartition("="))
            if not (program and plugin) or len(plugin.replace(",", " ").split()) > 1:
                raise ConfigurationError(f"security.programs: {entry!r} is not valid; write PROGRAM=PLUGIN, once for each plug-in")
            self._plugins.setdefault(program, set()).add(plugin)

    def allows(self, names: Iterable[str], plugin: str) -> bool:
        """Return whether a program reaches a plug-in. If several of its verified names are listed, each must."""
        if not self._plugins:
            return True
        listed = [self._plugins[name] for name in names if name != ANY and name in self._plugins]
        for_all = self._plugins.get(ANY, set())
        return all(not {plugin, ANY}.isdisjoint(plugins | for_all) for plugins in listed or [for_all])
