"""What this node can run: scripts by their digests, functions by their names. Each is compiled once."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.errors import CommandError
from hypercache.limits import SCRIPTS_EVALUATED_MAX_COUNT
from hypercache.resp.lua.shebang import ScriptFlag, flags_named, in_order, read_header, read_script_flags
from hypercache.scripting.libraries import Library, LibraryFunction

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.scripting.runtime import Runtime


class Script(msgspec.Struct, eq=False):
    """A script, or a function, as it is run."""

    name: bytes  # what errors call it: its digest, or the function's name
    body: Any  # what the runtime takes
    flags: ScriptFlag
    world: Any  # where it was compiled
    text: bytes = b""
    named: bool = True  # whether it finds its keys as KEYS; a function is given them
    stays: bool = False  # whether it is kept until SCRIPT FLUSH: one that was only evaluated makes room for others
    known: Any = None  # what the compiled core runs; None where Python does

    def prepare(self) -> None:
        """Have the compiled core run it, where it can."""
        flags = self.flags
        self.known = self.world.known(
            self.body, named=self.named, is_plain=bool(flags & ScriptFlag.PLAIN), reads_only=bool(flags & ScriptFlag.NO_WRITES)
        )


class Scripts:
    """The scripts that were loaded or evaluated here, or that another node had."""

    def __init__(self, world: Callable[[], Runtime]) -> None:
        self._make = world
        self._world: Runtime | None = None
        self._by_text: dict[bytes, Script] = {}
        self._by_digest: dict[bytes, Script] = {}
        # Those that do not stay, the one that was used last at the end.
        self._evaluated: dict[bytes, Script] = {}
        # What no other node had when it was asked for: whoever asked is about to hear it.
        self._nowhere: set[bytes] = set()

    def __len__(self) -> int:
        return len(self._by_digest)

    @property
    def finders(self) -> tuple[Callable[[bytes], Script | None], Callable[[bytes], Script | None]]:
        """What finds a script by its digest in lower case, and by its text; it is not told apart then from those used before."""
        return self._by_digest.get, self._find_text

    def begin(self) -> None:
        """Make the world that they run in, if there is none."""
        if self._world is None:
            self._world = self._make()

    def _find_text(self, text: bytes) -> Script | None:
        try:
            return self._by_text.get(text) or self.of(text)
        except CommandError:
            # Whoever evaluates it hears why.
            return None

    @property
    def used_bytes(self) -> int:
        """How much memory they take beyond that of an empty world."""
        return 0 if self._world is None else self._world.used_bytes

    def get(self, digest: bytes) -> Script | None:
        """Return the script with a digest, in whichever case, None where it is not here."""
        script = self._by_digest.get(digest) or self._by_digest.get(digest.lower())
        return script if script is None or script.stays else self._used(script)

    def may_be_elsewhere(self, digest: bytes) -> bool:
        """Say whether another node may have a script that is not here: no, where they were asked just now."""
        if self.get(digest) is not None:
            return False
        was_asked = digest in self._nowhere
        self._nowhere.discard(digest)
        return not was_asked

    def miss(self, digest: bytes) -> None:
        """Note that no other node has a script."""
        self._nowhere.add(digest)

    def of(self, text: bytes, *, stays: bool = False) -> Script:
        """Return the script that a text is. Raises CommandError where it is none."""
        script = self._by_text.get(text) or self._compiled(text)
        if stays and not script.stays:
            script.stays = True
            self._evaluated.pop(script.name, None)
        return script if script.stays else self._used(script)

    def flush(self) -> None:
        """Forget all of them, and what they have left behind."""
        self._world = None
        for each in (self._by_text, self._by_digest, self._evaluated):
            each.clear()

    def _used(self, script: Script) -> Script:
        self._evaluated.pop(script.name, None)
        self._evaluated[script.name] = script
        return script

    def _compiled(self, text: bytes) -> Script:
        from hypercache.scripting.runtime import ScriptError, sha1hex

        flags, header = read_script_flags(text)
        self.begin()
        assert self._world is not None
        try:
            body = self._world.compile(text[header:])
        except ScriptError as fault:
            raise CommandError(f"ERR Error compiling script (new function): {fault}") from None
        digest = sha1hex(text)
        script = self._by_text[text] = self._by_digest[digest] = Script(digest, body, flags, self._world, text)
        script.prepare()
        if len(self._evaluated) >= SCRIPTS_EVALUATED_MAX_COUNT:
            self._forget_one()
        return script

    def _forget_one(self) -> None:
        """Make room for a script: of those that do not stay, one that was not used for long."""
        while True:
            oldest = self._evaluated.pop(next(iter(self._evaluated)))
            if oldest.known is None or not oldest.known.used:
                break
            # The core has run it since somebody looked.
            oldest.known.used = False
            self._evaluated[oldest.name] = oldest
        del self._by_text[oldest.text], self._by_digest[oldest.name]
        oldest.world.forget(oldest.known)


class _Loaded(msgspec.Struct, eq=False):
    """A library that was run here."""

    code: bytes
    callbacks: dict[str, Any]  # by name, what the runtime takes


class Functions:
    """The functions of the libraries that the members have agreed on. ``loading`` is called before the text of a library runs."""

    def __init__(self, world: Callable[[], Runtime], loading: Callable[[], None]) -> None:
        self._make = world
        self._loading = loading
        self._world: Runtime | None = None
        self._loaded: dict[str, _Loaded] = {}
        # The libraries that were there last, the library of each function, and those functions that were called.
        self._libraries: Mapping[str, Library] = {}
        self._homes: dict[str, tuple[Library, LibraryFunction]] = {}
        self._scripts: dict[bytes, Script] = {}

    def load(self, name: str, code: bytes) -> tuple[LibraryFunction, ...]:
        """Run the text of a library; return the functions that it registers. Raises CommandError if it fails."""
        from hypercache.scripting.runtime import ScriptError

        header = read_header(code)
        assert header is not None, "it was looked at"
        if self._world is None:
            self._world = self._make()
        self._loading()
        try:
            found = self._world.library(code[header.size :])
        except ScriptError as fault:
            raise CommandError(f"ERR {fault}") from None
        self._loaded[name] = _Loaded(code, {each.name.decode(): each.callback for each in found})
        return tuple(
            LibraryFunction(each.name.decode(), each.description, in_order(flag.decode() for flag in each.flags)) for each in found
        )

    def get(self, name: bytes, libraries: Mapping[str, Library]) -> Script | None:
        """Return a function by its name, in any letter case, or None. Raises CommandError if its library does not load here."""
        if libraries is not self._libraries:
            self._follow(libraries)
        return self._scripts.get(name) or self._found(name)

    def _follow(self, libraries: Mapping[str, Library]) -> None:
        for script in self._scripts.values():
            script.world.forget(script.known)
        self._libraries, self._scripts = libraries, {}
        self._homes = {each.name.lower(): (library, each) for library in libraries.values() for each in library.functions}
        for name in self._loaded.keys() - libraries.keys():
            del self._loaded[name]

    def _found(self, name: bytes) -> Script | None:
        home = self._homes.get(name.decode("utf-8", "replace").lower())
        if home is None:
            return None
        library, function = home
        loaded = self._loaded.get(library.name)
        if loaded is None or loaded.code != library.code:
            self.load(library.name, library.code)
            loaded = self._loaded[library.name]
        body = loaded.callbacks[function.name]
        script = Script(function.name.encode(), body, flags_named(function.flags), self._world, named=False)
        script.prepare()
        self._scripts[name] = script
        return script
