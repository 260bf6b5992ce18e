"""The bundled plug-in for JSON documents."""

from hypercache.json_documents.declarations import JSONConverter, JSONModule
from hypercache.json_documents.read_commands import (
    json_arrindex,
    json_arrlen,
    json_debug,
    json_get,
    json_mget,
    json_objkeys,
    json_objlen,
    json_resp,
    json_strlen,
    json_type,
)
from hypercache.json_documents.typed_commands import (
    json_arrappend,
    json_arrinsert,
    json_arrpop,
    json_arrtrim,
    json_numincrby,
    json_nummultby,
    json_numpowby,
    json_strappend,
    json_toggle,
)
from hypercache.json_documents.write_commands import json_clear, json_del, json_forget, json_merge, json_mset, json_set

__all__ = [
    "converter",
    "json_arrappend",
    "json_arrindex",
    "json_arrinsert",
    "json_arrlen",
    "json_arrpop",
    "json_arrtrim",
    "json_clear",
    "json_debug",
    "json_del",
    "json_forget",
    "json_get",
    "json_merge",
    "json_mget",
    "json_mset",
    "json_numincrby",
    "json_nummultby",
    "json_numpowby",
    "json_objkeys",
    "json_objlen",
    "json_resp",
    "json_set",
    "json_strappend",
    "json_strlen",
    "json_toggle",
    "json_type",
    "module",
]

converter = JSONConverter()
module = JSONModule()
