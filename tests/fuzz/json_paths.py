"""The fuzz target for the JSONPath parser. Run ``python -m tests.fuzz.json_paths [libFuzzer options]``."""

import sys

from hypercache.errors import CommandError
from hypercache.json_documents.documents import root_of
from hypercache.json_documents.paths import compile_path, decode_document, encode_value
from hypercache.json_documents.selectors import Deadline

TOKENS = [
    *(b".", b"..", b".a", b".b", b"..a", b".*", b"[*]", b"[0]", b"[-1]", b"[1,0,1]", b"[::-1]", b"['a']", b"[", b"]", b"(", b")"),
    *(b"[?(", b")]", b"[?(@.a)]", b"[?(@>0)]", b"[?@==$.a]", b"[?@..b=~'x+']", b"@", b"$", b"&&", b"||", b"!", b"<=", b"1", b"'"),
]

# Its containers are large enough to be decoded level by level.
_TEXT = encode_value({"a": [1, {"a": [True, None], "b": "x" * 300}, [2.5, {"b": "y" * 300}]], "b": {"a": {"a": 0}}})


def check_path(text: bytes) -> bool:
    """Return whether a path is valid. If so, it must select the same values in stored text as in a decoded document."""
    root = root_of(_TEXT)
    try:
        path = compile_path(text)
        found = [each.get() for each in path.matches(root, Deadline())]
        expected = path.find(decode_document(_TEXT))
    except CommandError:
        return False
    assert encode_value(found) == encode_value(expected)
    assert encode_value(root.get()) == _TEXT
    return True


if __name__ == "__main__":
    import atheris

    from hypercache.json_documents import conditions, path_parser, selectors

    for module in (conditions, path_parser, selectors):
        for owner in (module, *(each for each in vars(module).values() if isinstance(each, type))):
            for each in vars(owner).values():
                if hasattr(each, "__code__") and each.__module__ == module.__name__:
                    atheris.instrument_func(each)
    atheris.Setup(sys.argv, check_path)
    atheris.Fuzz()
