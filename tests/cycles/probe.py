"""A server loads this as ``sitecustomize``. It turns the garbage collector off, and reports reference cycles on a Unix socket."""

import gc
import json
import os
import socket
import threading
from collections import Counter
from types import FrameType, FunctionType, GeneratorType, MethodType
from typing import Any

from msgspec import Raw

FOLDER_VARIABLE = "CYCLE_PROBE_FOLDER"


def _name(value: Any) -> str:
    if type(value) is MethodType:
        return _name(value.__func__)
    if type(value) is GeneratorType:
        return f"generator {value.__qualname__}"
    if type(value) is FrameType:
        return f"{value.f_globals.get('__name__')}.{value.f_code.co_qualname}"
    named = value if type(value) is FunctionType else type(value)
    return f"{named.__module__}.{named.__qualname__}"


def _holds_data(value: Any) -> bool:
    """Return whether an object is HyperCache's or refers to bytes. Libraries also leave cycles of classes and functions."""
    return _name(value).startswith("hypercache") or any(
        type(each) in (bytes, bytearray, memoryview, Raw) for each in gc.get_referents(value)
    )


def _without_links(objects: list[Any]) -> list[Any]:
    """Leave out closed links and outgoing sockets, and what they refer to. They may close at any time, without a command."""
    left = {id(each): each for each in objects}
    pending = [each for each in objects if type(each).__name__ in ("PeerLink", "DirectConnector")]
    while pending:
        if (each := left.pop(id(pending.pop()), None)) is not None:
            pending += gc.get_referents(each)
    return list(left.values())


def _in_cycles(objects: list[Any]) -> list[Any]:
    """Leave out the objects that a cycle only refers to."""
    while True:
        ids = set(map(id, objects))
        kept = [each for each in objects if not ids.isdisjoint(map(id, gc.get_referents(each)))]
        if len(kept) == len(objects):
            return kept
        objects = kept


def cycles_with_data() -> dict[str, int]:
    """Free all garbage. If it held data, return the names of the objects in its cycles, with their numbers."""
    gc.set_threshold(0)
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    garbage = _without_links(gc.garbage)
    found = Counter(map(_name, _in_cycles(garbage))) if any(map(_holds_data, garbage)) else {}
    del garbage
    if gc.garbage:
        gc.garbage.clear()
        gc.collect()
    return found


def _serve(listener: socket.socket) -> None:
    with listener.accept()[0] as connection:
        while connection.recv(1):
            connection.sendall(json.dumps(cycles_with_data()).encode() + b"\n")


def start() -> None:
    listener = socket.create_server(f"{os.environ[FOLDER_VARIABLE]}/{os.getpid()}", family=socket.AF_UNIX)
    threading.Thread(target=_serve, args=(listener,), daemon=True).start()
