"""Random documents and queries, and the results that a plain scan of the documents gives. It shares no code with the plug-in."""

import json
import math
import struct
from collections.abc import Callable
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from random import Random

Fields = dict[str, Any]
Predicate = Callable[[Fields], bool]

WORDS = ["red", "reed", "green", "tree", "street", "größe", "a.b", "x_1"]
TAGS = ["ab", "abc", "Bc", "c d", "e-f", "é|"]
# Longitudes and latitudes. No distance between two of them is near one of `RADII`.
POINTS = [(13.4, 52.5), (13.5, 52.5), (13.4, 52.6), (2.35, 48.85), (179.9, -10), (-179.9, -10), (0, 85)]
RADII = {"1 m": 1, "8 km": 8000, "10 mi": 16_093, "100000 ft": 30_480, "1000 km": 1e6, "9000 km": 9e6}
DIMENSIONS = 3
METRICS = ["COSINE", "L2", "IP"]


def escaped(text: str) -> str:
    return "".join(each if each.isalnum() or each == "_" else "\\" + each for each in text)


def packed(vector: list[int], code: str = "f") -> bytes:
    return struct.pack(f"<{len(vector)}{code}", *vector)


def distance(metric: str, first: list[int], second: list[int]) -> float:
    """The elements are small integers, so every sum is exact."""
    product = sum(a * b for a, b in zip(first, second, strict=True))
    if metric == "L2":
        return sum((a - b) ** 2 for a, b in zip(first, second, strict=True))
    lengths = math.sqrt(sum(a * a for a in first) * sum(b * b for b in second))
    return 1 - product if metric == "IP" else 1 - (product / lengths if lengths else 0)


def edit_distance(first: str, second: str) -> int:
    row = list(range(len(second) + 1))
    for number, letter in enumerate(first, 1):
        above, row = row, [number]
        for at, other in enumerate(second):
            row.append(min(row[at] + 1, above[at + 1] + 1, above[at] + (letter != other)))
    return row[-1]


def meters(first: tuple[float, float], second: tuple[float, float]) -> float:
    """By the chord between the points."""
    radians = [map(math.radians, each) for each in (first, second)]
    ends = [(math.cos(north) * math.cos(east), math.cos(north) * math.sin(east), math.sin(north)) for east, north in radians]
    return 2 * 6_372_797 * math.asin(math.dist(*ends) / 2)


class Model:
    """The documents of the index ``idx``, as lists of words, lists of tags, numbers, points and vectors."""

    def __init__(self, rng: Random, *, is_json: bool = False, keys: int = 60) -> None:
        self.rng = rng
        self.is_json = is_json
        self.metric = rng.choice(METRICS)
        self.code = rng.choice("fd")
        self.keys = [f"doc:{number}" for number in range(keys)]
        self.documents: dict[str, Fields] = {}
        self.dialect = 2  # of the query that is being made
        self.has_words = False  # whether that query has a text condition

    def definition(self) -> list[Any]:
        data_type = "FLOAT32" if self.code == "f" else "FLOAT64"
        fields = {
            "title": "TEXT SORTABLE",
            "body": "TEXT INDEXMISSING",
            "tags": "TAG INDEXMISSING",
            "exact": "TAG CASESENSITIVE",
            "n": "NUMERIC INDEXMISSING",
            "at": "GEO",
            "v": f"VECTOR HNSW 6 TYPE {data_type} DIM {DIMENSIONS} DISTANCE_METRIC {self.metric}",
        }
        schema = " ".join(f"$.{name} AS {name} {kind}" if self.is_json else f"{name} {kind}" for name, kind in fields.items())
        return f"FT.CREATE idx ON {'JSON' if self.is_json else 'HASH'} PREFIX 1 doc: SCHEMA {schema}".split()

    # Writes

    def vector(self) -> list[int]:
        return [self.rng.randint(-3, 3) for _ in range(DIMENSIONS)]

    def write(self, key: str | None = None) -> list[list[Any]]:
        """Replace a document with a random one, and return the commands that do the same."""
        rng, key = self.rng, key or self.rng.choice(self.keys)
        fields = {
            "title": rng.choices(WORDS, k=rng.randint(1, 4)),
            "body": rng.choices(WORDS, k=rng.randint(1, 2)),
            "tags": rng.sample(TAGS, rng.randint(1, 2)),
            "exact": [rng.choice(TAGS)],
            "n": rng.randint(-5, 5) / 2,
            "at": rng.sample(POINTS, rng.randint(1, 1 + self.is_json)),
            "v": self.vector(),
        }
        self.documents[key] = {name: value for name, value in fields.items() if rng.random() < 0.85}
        stored = {"other": "x"} | {name: self._stored(name, value) for name, value in self.documents[key].items()}
        if self.is_json:
            return [["JSON.SET", key, "$", json.dumps(stored)]]
        return [["DEL", key], ["HSET", key, *(word for pair in stored.items() for word in pair)]]

    def change(self) -> list[list[Any]]:
        """Make a random change, and return its commands."""
        key, choice = self.rng.choice(self.keys), self.rng.random()
        if key not in self.documents or choice < 0.5:
            return self.write(key)
        if choice < 0.65:
            del self.documents[key]
            return [["DEL", key]]
        if choice < 0.8:
            name = self.rng.choice(["title", "tags", "n", "at", "v"])
            self.documents[key].pop(name, None)
            return [["JSON.DEL", key, f"$.{name}"] if self.is_json else ["HDEL", key, name]]
        if choice < 0.85:
            del self.documents[key]  # an indexing failure
            return [["JSON.SET", key, "$.n", '"many"'] if self.is_json else ["HSET", key, "n", "many"]]
        self.documents[key]["n"] = number = self.rng.randint(-5, 5)
        return [["JSON.SET", key, "$.n", number] if self.is_json else ["HSET", key, "n", number]]

    def _stored(self, name: str, value: Any) -> Any:
        if name == "title":
            return " ".join(escaped(word).capitalize() for word in value)
        if name == "body":
            return ", ".join(map(escaped, value)) + "!"
        if name == "at":
            value = [f"{east},{north}" for east, north in value]
        if self.is_json or name == "n":
            return value
        return packed(value, self.code) if name == "v" else ",".join(value)

    # Queries

    def _term(self, choices: list[str]) -> tuple[str, Callable[[str], bool]]:
        """Return a word or tag, or a pattern for some."""
        term = self.rng.choice(choices)
        start, end = term[:2].strip(), term[-2:].strip()
        if self.dialect == 2 and self.rng.random() < 0.2:
            glob = "".join(self.rng.choice([each, each, "?", "*"]) for each in term)
            return f"w'{glob}'", lambda each: fnmatchcase(each, glob)
        return self.rng.choice(
            [
                (escaped(term), lambda each: each == term),
                (escaped(term), lambda each: each == term),
                (f"{escaped(start)}*", lambda each: each.startswith(start)),
                (f"*{escaped(end)}", lambda each: each.endswith(end)),
                (f"*{escaped(end)}*", lambda each: end in each),
            ]
        )

    def _fuzzy_term(self) -> tuple[str, Callable[[str], bool]]:
        word, edits = self.rng.choice([*WORDS, "read", "grose"]), self.rng.randint(1, 3)
        return "%" * edits + escaped(word) + "%" * edits, lambda each: edit_distance(word, each) <= edits

    def _text_condition(self) -> tuple[str, Predicate]:
        self.has_words = True
        prefix, names = self.rng.choice([("@title:", ["title"]), ("@body|title:", ["body", "title"]), ("", ["title", "body"])])
        if self.rng.random() < 0.3:
            phrase = self.rng.choices(WORDS, k=2)
            return (
                f'{prefix}"{" ".join(map(escaped, phrase))}"',
                lambda doc: any(doc.get(name, [])[at : at + 2] == phrase for name in names for at in range(4)),
            )
        text, accepts = self._term(WORDS) if self.rng.random() < 0.8 else self._fuzzy_term()
        return prefix + text, lambda doc: any(accepts(word) for name in names for word in doc.get(name, []))

    def _tag_condition(self) -> tuple[str, Predicate]:
        name, fold = self.rng.choice([("tags", str.lower), ("exact", str)])
        terms = [self._term([fold(tag) for tag in [*TAGS, "AB"]]) for _ in range(self.rng.randint(1, 3))]
        text = " | ".join(text.upper().replace("W'", "w'") if name == "tags" else text for text, _ in terms)
        return f"@{name}:{{{text}}}", lambda doc: any(accepts(fold(tag)) for _, accepts in terms for tag in doc.get(name, []))

    def _number_condition(self) -> tuple[str, Predicate]:
        low, high = (self.rng.choice([end, *range(-3, 4), 0.5]) for end in (-math.inf, math.inf))
        open_low, open_high = self.rng.choices(["", "("], k=2)
        excluded = [limit for limit, is_open in ((low, open_low), (high, open_high)) if is_open]
        return (
            f"@n:[{open_low}{low} {open_high}{high}]",
            lambda doc: low <= doc.get("n", math.nan) <= high and doc["n"] not in excluded,
        )

    def _geo_condition(self) -> tuple[str, Predicate]:
        center, radius = self.rng.choice(POINTS), self.rng.choice(list(RADII))
        text = f"@at:[{center[0]} {center[1]} {radius}]"
        return text, lambda doc: any(meters(center, each) <= RADII[radius] for each in doc.get("at", []))

    def condition(self, target: list[int], depth: int) -> tuple[str, Predicate]:
        leaves = ["text", "text", "tag", "tag", "number", "geo", "missing", "range", "all"]
        kind = self.rng.choice([*leaves, *["and", "or", "not"] * depth, *["optional", "weight"] * (depth > 0)])
        if kind in ("optional", "weight"):
            text, matches = self.condition(target, depth - 1)
            return (f"~({text})", lambda doc: True) if kind == "optional" else (f"({text})=>{{$weight: 2}}", matches)
        if kind in ("and", "or"):
            parts = [self.condition(target, depth - 1) for _ in range(self.rng.randint(2, 3))]
            text, join = (" " if kind == "and" else " | ").join(f"({text})" for text, _ in parts), all if kind == "and" else any
            return text, lambda doc: join(matches(doc) for _, matches in parts)
        if kind == "not":
            text, matches = self.condition(target, depth - 1)
            return f"-({text})", lambda doc: not matches(doc)
        if kind == "missing":
            name = self.rng.choice(["body", "tags", "n"])
            return f"ismissing(@{name})", lambda doc: name not in doc
        if kind == "range":
            radius = self.rng.choice([0, 0.5, 1, 9])
            return f"@v:[VECTOR_RANGE {radius} $v]", lambda doc: "v" in doc and distance(self.metric, doc["v"], target) <= radius
        if kind == "all":
            return "*", lambda doc: True
        return getattr(self, f"_{kind}_condition")()

    def search(self) -> tuple[list[Any], list[Any]]:
        """Return a random FT.SEARCH, and its RESP2 reply after `comparable`."""
        rng, target = self.rng, self.vector()
        self.dialect, self.has_words = rng.choice([1, 2]), False
        text, matches = self.condition(target, rng.randint(0, 2))
        keys = sorted(key for key, doc in self.documents.items() if matches(doc))
        distances: dict[str, float] = {}
        is_ranked = self.has_words or any(each in text for each in ("|", "~", "$weight"))
        sort_by = rng.choice(["n", "title", "exact", *[None, None] * (not is_ranked)])
        if rng.random() < 0.3:
            count = rng.choice([0, 1, 3, 10, 100])
            text, sort_by = f"({text})=>[KNN {count} @v $v AS d]", rng.choice([sort_by, "d"])
            distances = {key: distance(self.metric, self.documents[key]["v"], target) for key in keys if "v" in self.documents[key]}
            keys = sorted(distances, key=distances.__getitem__)[:count]
        offset, limit = rng.choice([(0, 10), (0, 0), (0, 1000), (3, 4)])
        command = ["FT.SEARCH", "idx", text, "LIMIT", offset, limit, "PARAMS", 2, "v", packed(target, self.code)]
        command += ["RETURN", 2, "n", "d", "DIALECT", self.dialect]
        if sort_by is not None:
            direction = rng.choice(["ASC", "DESC"])
            command += ["SORTBY", sort_by, direction]
            values = {key: distances[key] if sort_by == "d" else self._sort_value(key, sort_by) for key in sorted(keys)}
            keys = sorted((key for key in values if values[key] is not None), key=values.__getitem__, reverse=direction == "DESC")
            keys += [key for key in values if values[key] is None]
        reply: list[Any] = [len(keys)]
        for key in keys[offset : offset + limit]:
            fields = {b"n": self.documents[key].get("n"), b"d": distances.get(key)}
            reply += [key.encode(), {name: pytest.approx(value) for name, value in fields.items() if value is not None}]
        return command, reply

    def _sort_value(self, key: str, name: str) -> Any:
        value = self.documents[key].get(name)
        if value is None or name == "n":
            return value
        return value[0] if name == "exact" else " ".join(map(escaped, value))


def comparable(reply: Any) -> Any:
    """Convert the fields of a RESP2 reply to dicts of numbers."""
    if not isinstance(reply, list):
        return reply
    return [dict(zip(each[::2], map(float, each[1::2]), strict=True)) if isinstance(each, list) else each for each in reply]
