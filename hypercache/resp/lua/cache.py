"""Caches of compiled scripts (by SHA-1 digest) and functions (by name)."""

from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.lua._limits import SCRIPTS_EVALUATED_MAX_COUNT
from hypercache.resp.lua.shebang import ScriptFlag, flags_named, in_order, read_header, read_script_flags
from hypercache.scripting.libraries import Library, LibraryFunction

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.scripting.runtime import Runtime


class Script(msgspec.Struct, eq=False):
    """A compiled script or function."""

    name: bytes  # the digest or function name, used in error messages
    body: Any  # the compiled chunk for `Runtime.run`
    flags: ScriptFlag
    runtime: Any  # the `Runtime` that compiled it
    text: bytes = b""
    named: bool = True  # True for a script, which uses KEYS and ARGV; False for a function
    stays: bool = False  # kept until SCRIPT FLUSH; a script that was only passed to EVAL may be evicted
    known: Any = None  # the compiled core's handle; None if Python runs it

    def prepare(self) -> None:
        """Register the script with the compiled core, if possible."""
        flags = self.flags
        self.known = self.runtime.known(
            self.body, named=self.named, is_plain=bool(flags & ScriptFlag.PLAIN), reads_only=bool(flags & ScriptFlag.NO_WRITES)
        )


class ScriptCache:
    """The script cache: scripts that were loaded, evaluated or fetched from another node."""

    def __init__(self, make_runtime: Callable[[], Runtime]) -> None:
        self._make_runtime = make_runtime
        self._runtime: Runtime | None = None
        self._by_text: dict[bytes, Script] = {}
        self._by_digest: dict[bytes, Script] = {}
        # Evictable scripts in LRU order.
        self._evaluated: dict[bytes, Script] = {}
        # Digests that no other node had. Each is removed when the retried request reports NOSCRIPT.
        self._not_found: set[bytes] = set()
        self.evicted = 0

    def __len__(self) -> int:
        return len(self._by_digest)

    @property
    def finders(self) -> tuple[Callable[[bytes], Script | None], Callable[[bytes], Script | None]]:
        """Lookup functions for the compiled core, by lower-case digest and by source. A hit does not update the LRU order."""
        return self._by_digest.get, self._find_text

    def begin(self) -> None:
        """Create the Lua runtime if it does not exist yet."""
        if self._runtime is None:
            self._runtime = self._make_runtime()

    def _find_text(self, text: bytes) -> Script | None:
        try:
            return self._by_text.get(text) or self.of(text)
        except CommandError:
            # The Python path reports the error.
            return None

    @property
    def used_bytes(self) -> int:
        """Memory used by scripts, excluding the runtime's baseline."""
        return 0 if self._runtime is None else self._runtime.used_bytes

    def collect(self) -> None:
        """Free the garbage of the runtime. No script may be running."""
        if self._runtime is not None:
            self._runtime.collect()

    def get(self, digest: bytes) -> Script | None:
        """Look up a script by digest, ignoring case. Returns None if it is not cached."""
        script = self._by_digest.get(digest) or self._by_digest.get(digest.lower())
        return script if script is None or script.stays else self._touch(script)

    def should_fetch(self, digest: bytes) -> bool:
        """Return True if a script is not cached and the other nodes were not just queried for it."""
        if self.get(digest) is not None:
            return False
        was_queried = digest in self._not_found
        self._not_found.discard(digest)
        return not was_queried

    def miss(self, digest: bytes) -> None:
        """Record that no other node has a script."""
        self._not_found.add(digest)

    def of(self, text: bytes, *, stays: bool = False) -> Script:
        """Return the script for a source, compiling it if necessary. Raises CommandError if it does not compile."""
        script = self._by_text.get(text) or self._compiled(text)
        if stays and not script.stays:
            script.stays = True
            self._evaluated.pop(script.name, None)
        return script if script.stays else self._touch(script)

    def flush(self) -> None:
        """Remove all scripts and discard their Lua state."""
        self._runtime = None
        for each in (self._by_text, self._by_digest, self._evaluated):
            each.clear()

    def _touch(self, script: Script) -> Script:
        self._evaluated.pop(script.name, None)
        self._evaluated[script.name] = script
        return script

    def _compiled(self, text: bytes) -> Script:
        from hypercache.scripting.runtime import ScriptError, sha1hex

        flags, header = read_script_flags(text)
        self.begin()
        assert self._runtime is not None
        try:
            body = self._runtime.compile(text[header:])
        except ScriptError as error:
            raise CommandError(f"ERR Error compiling script (new function): {error}") from None
        digest = sha1hex(text)
        script = Script(digest, body, flags, self._runtime, text)
        self._by_text[text] = self._by_digest[digest] = script
        script.prepare()
        if len(self._evaluated) >= SCRIPTS_EVALUATED_MAX_COUNT:
            self._evict_one()
        return script

    def _evict_one(self) -> None:
        """Evict an evaluated script that was not used recently (second chance)."""
        while True:
            oldest = self._evaluated.pop(next(iter(self._evaluated)))
            if oldest.known is None or not oldest.known.used:
                break
            # The core has run it since the last check.
            oldest.known.used = False
            self._evaluated[oldest.name] = oldest
        del self._by_text[oldest.text], self._by_digest[oldest.name]
        oldest.runtime.forget(oldest.known)
        self.evicted += 1


class _Loaded(msgspec.Struct, eq=False):
    """A library that has been loaded on this node."""

    code: bytes
    callbacks: dict[str, Any]  # compiled functions by name


class FunctionCache:
    """The functions of the cluster's libraries, loaded on demand. ``loading`` is called before a library's code runs."""

    def __init__(self, make_runtime: Callable[[], Runtime], loading: Callable[[], None]) -> None:
        self._make_runtime = make_runtime
        self._loading = loading
        self._runtime: Runtime | None = None
        self._loaded: dict[str, _Loaded] = {}
        # The last seen libraries, the library of each function, and the functions called so far.
        self._libraries: Mapping[str, Library] = {}
        self._library_of: dict[str, tuple[Library, LibraryFunction]] = {}
        self._scripts: dict[bytes, Script] = {}

    @property
    def used_bytes(self) -> int:
        """Memory used by functions, excluding the runtime's baseline."""
        return 0 if self._runtime is None else self._runtime.used_bytes

    def collect(self) -> None:
        """Free the garbage of the runtime. No function may be running."""
        if self._runtime is not None:
            self._runtime.collect()

    def load(self, name: str, code: bytes) -> tuple[LibraryFunction, ...]:
        """Run a library's code and return the functions that it registers. Raises CommandError if it fails."""
        from hypercache.scripting.runtime import ScriptError

        header = read_header(code)
        assert header is not None, "the header was validated"
        if self._runtime is None:
            self._runtime = self._make_runtime()
        self._loading()
        try:
            found = self._runtime.library(code[header.size :])
        except ScriptError as error:
            raise CommandError(f"ERR {error}") from None
        self._loaded[name] = _Loaded(code, {each.name.decode(): each.callback for each in found})
        return tuple(
            LibraryFunction(each.name.decode(), each.description, in_order(flag.decode() for flag in each.flags)) for each in found
        )

    def get(self, name: bytes, libraries: Mapping[str, Library]) -> Script | None:
        """Look up a function by name, ignoring case. Returns None if unknown; raises CommandError if its library fails to load."""
        if libraries is not self._libraries:
            self._refresh(libraries)
        return self._scripts.get(name) or self._resolve(name)

    def _refresh(self, libraries: Mapping[str, Library]) -> None:
        for script in self._scripts.values():
            script.runtime.forget(script.known)
        self._libraries, self._scripts = libraries, {}
        self._library_of = {each.name.lower(): (library, each) for library in libraries.values() for each in library.functions}
        for name in self._loaded.keys() - libraries.keys():
            del self._loaded[name]

    def _resolve(self, name: bytes) -> Script | None:
        location = self._library_of.get(name.decode("utf-8", "replace").lower())
        if location is None:
            return None
        library, function = location
        loaded = self._loaded.get(library.name)
        if loaded is None or loaded.code != library.code:
            self.load(library.name, library.code)
            loaded = self._loaded[library.name]
        body = loaded.callbacks[function.name]
        script = Script(function.name.encode(), body, flags_named(function.flags), self._runtime, named=False)
        script.prepare()
        self._scripts[name] = script
        return script
