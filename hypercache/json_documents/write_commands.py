"""The commands that set, merge and delete values of any type."""

from typing import TYPE_CHECKING, Any, Final

from msgspec import Raw

from hypercache.commands import OK, CommandError, all_ok, blob_changed, integer, nil, own_blob
from hypercache.json_documents.documents import (
    ROOT,
    SMALL_BYTES,
    Edit,
    arity_error,
    by_position,
    check_size,
    check_values,
    json_command,
    no_path,
    outermost,
    path_argument,
    path_arguments,
    root_of,
    write_text,
)
from hypercache.json_documents.paths import Path
from hypercache.json_documents.selectors import Deadline, Match
from hypercache.json_documents.text import TYPE_NAME, compact, decode_document, encode_value

if TYPE_CHECKING:
    from hypercache.commands import Session

_SYNTAX_ERROR: Final = "ERR syntax error"

# The smallest magnitude that each type rounds to infinity.
_FLOAT_LIMITS: Final = {b"FP16": 65520.0, b"BF16": 2.0**128 - 2.0**119, b"FP32": 2.0**128 - 2.0**103, b"FP64": float("inf")}


def _with_float_arrays(value: Any, float_type: bytes) -> Any:
    """Convert the elements of arrays of numbers to floating point (FPHA). Text has no shorter form, so they are not rounded."""
    if type(value) is dict:
        return {name: _with_float_arrays(child, float_type) for name, child in value.items()}
    if type(value) is not list:
        return value
    if not value or not set(map(type, value)) <= {int, float}:
        return [_with_float_arrays(child, float_type) for child in value]
    if max(map(abs, value)) >= _FLOAT_LIMITS[float_type]:
        raise CommandError(f"ERR value out of range for {float_type.decode()}")
    return list(map(float, value))


def _check_value_format(name: bytes) -> None:
    """Check the value of the option FORMAT. Both accepted names stand for JSON text."""
    if name.upper() not in (b"JSON", b"STRING"):
        raise CommandError("ERR wrong format: FORMAT takes JSON or STRING; BSON is not supported")


def _set_options(options: list[bytes]) -> tuple[bytes, bytes]:
    """Return the condition and the type of FPHA. Each may be empty."""
    condition, float_type, words = b"", b"", map(bytes.upper, options)
    for word in words:
        if word in (b"NX", b"XX") and not condition:
            condition = word
        elif word == b"FORMAT":
            _check_value_format(next(words, b""))
        elif word != b"FPHA" or float_type or (float_type := next(words, b"")) not in _FLOAT_LIMITS:
            raise CommandError(_SYNTAX_ERROR)
    return condition, float_type


def _find_writable(edit: Edit, path: Path, *, with_nested: bool = False) -> list[Match]:
    """Return the distinct matches, by default only the outermost. In a missing document, only the root may be created."""
    if edit.text:
        return list(by_position(edit.find(path)).values()) if with_nested else outermost(edit.find(path))
    if not path.is_root:
        raise CommandError("ERR new objects must be created at the root")
    return []


def _create(edit: Edit, path: Path, text: bytes) -> bool:
    """Add a value at a path that has no match. Return False if it has no parent object."""
    if path.is_root:
        edit.root = root_of(text)
        edit.encode()
    elif not path.is_static:
        raise CommandError("ERR wrong static path")
    else:
        parents = path.parents(edit.root, edit.deadline)
        kind = type(parents[0].opened()) if parents else None
        if path.last_name is None and kind is list:
            raise CommandError("ERR index out of bounds")
        if path.last_name is None or kind is not dict:
            return False
        edit.check_insertion([text], [parents[0].depth + 1])
        parents[0].opened()[path.last_name] = Raw(text)
    return True


def _set(edit: Edit, path: Path, text: bytes, condition: bytes = b"") -> bool:
    """Change a document as JSON.SET does. Return False if nothing is set."""
    matches = _find_writable(edit, path)
    if condition == (b"NX" if matches else b"XX"):
        return False
    if not matches:
        return _create(edit, path, text)
    edit.check_insertion([text], [each.depth for each in matches])
    value = Raw(text)
    for match in matches:
        match.set(value)
    return True


@json_command(
    "json.set",
    -4,
    "write denyoom",
    "Sets the values at a path.",
    "&key path value [condition=(NX|XX)] [FORMAT:format=(JSON|STRING)] [FPHA:fpha=(FP16|BF16|FP32|FP64)]",
)
def json_set(session: Session, args: list[bytes]) -> bytes:
    """Replace all matches, or add a member to an object. Reply nil if the condition fails or the parent is missing."""
    key, path = args[1], path_argument(args[2])
    condition, float_type = _set_options(args[4:]) if len(args) > 4 else (b"", b"")
    if path.is_root and not condition and not float_type:
        blob = own_blob(session, key, TYPE_NAME)
        if len(args[3]) > SMALL_BYTES:
            check_values(session, args[3:4], 0 if blob is None else len(blob))
        text = compact(args[3])
        if len(text) > SMALL_BYTES:
            check_size(session, len(text), 0 if blob is None else len(blob))
        write_text(session, key, blob, text, "json.set")
        return OK
    edit = Edit(session, key)
    edit.check_values(args[3:4])
    text = compact(args[3])
    if float_type:
        text = encode_value(_with_float_arrays(decode_document(text), float_type))
    if not _set(edit, path, text, condition):
        return nil(session.resp)
    edit.encode()
    edit.save("json.set")
    return OK


@json_command(
    "json.mset",
    -4,
    "write denyoom",
    "Sets values in several documents.",
    "triplet={&key path value}...",
    keys=(1, -1, 3),
    joiner=all_ok,
    since="2.6.0",
    complexity="O(N) for N bytes in the documents",
)
def json_mset(session: Session, args: list[bytes]) -> bytes:
    """Set all values in order, or none."""
    if len(args) % 3 != 1:
        raise arity_error(args)
    edits: dict[bytes, Edit] = {}
    deadline = Deadline()
    paths = path_arguments(args[2::3], deadline)
    for key, value in zip(args[1::3], args[3::3], strict=True):
        deadline.check()
        if key not in edits:
            edits[key] = Edit(session, key, deadline)
        edits[key].check_values([value])
    for key, path, value in zip(args[1::3], map(paths.__getitem__, args[2::3]), args[3::3], strict=True):
        deadline.check()
        if not _set(edits[key], path, compact(value)):
            raise no_path(path)
    for edit in edits.values():
        edit.encode()
    for edit in edits.values():
        edit.save("json.mset")
    return OK


def _merge(target: Match, patch: Any, deadline: Deadline) -> None:
    """Apply a merge patch (RFC 7396)."""
    if type(patch) is not dict:
        target.set(patch)
        return
    deadline.check()
    if type(target.opened()) is not dict:
        target.set({})
    members = target.get()
    for name, value in patch.items():
        if value is None:
            members.pop(name, None)
        else:
            members.setdefault(name, None)
            _merge(target.child(name), value, deadline)


def _still_exists(match: Match) -> bool:
    """Return False if a merge into an outer match has removed the value, or replaced a container around it."""
    while match.parent is not None:
        if type(match.container) is dict and match.key not in match.container:
            return False
        parent = match.parent
        if (parent.container.get(parent.key) if type(parent.container) is dict else parent.get()) is not match.container:
            return False
        match = parent
    return True


@json_command(
    "json.merge",
    -4,
    "write denyoom",
    "Merges a value into the values at a path.",
    "&key path value [FORMAT:format=(JSON|STRING)]",
    since="2.6.0",
)
def json_merge(session: Session, args: list[bytes]) -> bytes:
    """As in Redis, a value that has nothing to be merged into is added as it is, including its nulls."""
    if len(args) > 4:
        if len(args) != 6 or args[4].upper() != b"FORMAT":
            raise arity_error(args)
        _check_value_format(args[5])
    path, edit = path_argument(args[2]), Edit(session, args[1])
    edit.check_values(args[3:4])
    text = compact(args[3])
    # Any other patch than an object replaces the outer match, together with those inside it.
    if matches := _find_writable(edit, path, with_nested=text.startswith(b"{")):
        edit.check_insertion([text], [each.depth for each in matches])
        patch = decode_document(text)
        for match in matches:
            edit.deadline.check()
            if _still_exists(match):
                _merge(match, patch, edit.deadline)
    elif not _create(edit, path, text):
        return nil(session.resp)
    edit.encode()
    edit.save("json.merge")
    return OK


def _optional_path(args: list[bytes]) -> Path:
    if len(args) > 3:
        raise arity_error(args)
    return path_argument(args[2]) if len(args) > 2 else ROOT


def _delete_key(session: Session, key: bytes) -> int:
    """Return the number of deleted documents."""
    if (blob := own_blob(session, key, TYPE_NAME)) is None:
        return 0
    blob.resize(0)
    blob_changed(session, key, blob, "json.del")
    return 1


def _delete(session: Session, args: list[bytes]) -> bytes:
    """Reply with the number of deleted values. Deleting the root, or its last member or element, deletes the key."""
    key, path = args[1], _optional_path(args)
    if path.is_root:
        return integer(_delete_key(session, key))
    edit = Edit(session, key)
    matches = outermost(edit.find(path)) if edit.text else []
    arrays, deleted = {}, object()
    for match in matches:
        if type(match.container) is dict:
            del match.container[match.key]
        else:
            # Removing it now would move the other matches.
            match.set(deleted)
            arrays[id(match.container)] = match.container
    for elements in arrays.values():
        elements[:] = [each for each in elements if each is not deleted]
    if matches:
        edit.encode()
        if edit.text in (b"{}", b"[]"):
            _delete_key(session, key)
        else:
            edit.save("json.del")
    return integer(len(matches))


json_del = json_command("json.del", -2, "write", "Deletes the values at a path.", "&key [path]")(_delete)
json_forget = json_command("json.forget", -2, "write", "Deletes the values at a path, like JSON.DEL.", "&key [path]")(_delete)


@json_command("json.clear", -2, "write", "Empties objects and arrays, and sets numbers to 0.", "&key [path]", since="2.0.0")
def json_clear(session: Session, args: list[bytes]) -> bytes:
    """Reply with the number of values that have changed."""
    path, edit, count = _optional_path(args), Edit(session, args[1]), 0
    for match in outermost(edit.find(path)):
        value = match.opened()
        if value and type(value) in (dict, list, int, float):
            match.set(0 if type(value) is float else type(value)())
            count += 1
    if count:
        edit.encode()
        edit.save("json.clear")
    return integer(count)
