"""Random aggregations, and their results by a plain scan. It shares no code with the plug-in."""

import json
import math
import statistics
import struct
from fractions import Fraction
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

Row = dict[str, Any]

FIELDS = {
    "team": "TAG",
    "title": "TEXT",
    "n": "NUMERIC",
    "x": "NUMERIC SORTABLE",
    "v": "VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
}
# A sum of these depends on the order unless it is exact.
REALS = [0.1, 0.2, 0.3, 1e17, -1e17, -2.5, 7.0, 1e-9]
QUERIES: dict[str, Callable[[Row], bool]] = {
    "*": lambda row: True,
    "@team:{a}": lambda row: row.get("team") in ("a", "A"),
    "-@team:{b}": lambda row: row.get("team") != "b",
    "@n:[2 2]": lambda row: row.get("n") == 2,
    "red": lambda row: "red" in row.get("title", "").split(),
}
FILTERS: dict[str, Callable[[Row], Any]] = {
    "@n > 1": lambda row: row.get("n", 0) > 1,
    "exists(@x) && @team != 'b'": lambda row: "x" in row and row.get("team") != "b",
    "@note == 'p' || @n == 0": lambda row: row.get("note") == "p" or row.get("n") == 0,
}
APPLIES: dict[str, Callable[[Row], Any]] = {
    "@n % 2 + 1": lambda row: row["n"] % 2 + 1 if "n" in row else None,
    "upper(@team)": lambda row: row["team"].upper() if "team" in row else None,
    "case(@n < 2, @x, @title)": lambda row: row.get("x" if row.get("n", 9) < 2 else "title"),
}


def rank(value: Any) -> tuple[int, Any]:
    return (2, 0) if value is None else (1, value.encode()) if isinstance(value, str) else (0, value)


def ordered(rows: list[Row], name: str, is_descending: bool) -> list[Row]:
    present = sorted((row for row in rows if row.get(name) is not None), key=lambda row: rank(row[name]), reverse=is_descending)
    return present + [row for row in rows if row.get(name) is None]


def shown(value: Any) -> Any:
    if isinstance(value, list):
        return list(map(shown, value))
    if isinstance(value, int | float):
        value = f"{int(value)}" if math.isfinite(value) and value == int(value) and abs(value) < 2**63 else f"{value:.12g}"
    return value if value is None else value.encode()


def present(rows: list[Row], name: str) -> list[Any]:
    return [row[name] for row in rows if row.get(name) is not None]


REDUCERS: dict[str, Callable[[list[Row]], Any]] = {
    "COUNT 0": len,
    "COUNT_DISTINCT 1 @title": lambda rows: len(set(present(rows, "title"))),
    "COUNT_DISTINCTISH 1 @n": lambda rows: len(set(present(rows, "n"))),
    "SUM 1 @x": lambda rows: math.fsum(present(rows, "x")),
    "AVG 1 @x": lambda rows: float(statistics.mean(map(Fraction, found))) if (found := present(rows, "x")) else math.nan,
    "STDDEV 1 @x": lambda rows: statistics.stdev(found) if len(found := present(rows, "x")) > 1 else 0,
    "MIN 1 @x": lambda rows: min(present(rows, "x"), default=None),
    "MAX 1 @note": lambda rows: max(present(rows, "note"), default=None),
    "QUANTILE 2 @n 0.5": lambda rows: statistics.median_low(present(rows, "n") or [math.nan]),
    "TOLIST 1 @note": lambda rows: sorted(set(present(rows, "note"))),
    "FIRST_VALUE 1 @__key": lambda rows: rows[0]["__key"],
    "FIRST_VALUE 4 @__key BY @n DESC": lambda rows: ordered(rows, "n", True)[0]["__key"],
}


class Model:
    """The documents of the index ``idx``. Their field ``note`` is not indexed."""

    def __init__(self, rng: Random, *, is_json: bool) -> None:
        self.rng = rng
        self.is_json = is_json
        self.documents: dict[str, Row] = {}

    def definition(self) -> list[Any]:
        fields = " ".join(f"{'$.' * self.is_json}{name} AS {name} {kind}" for name, kind in FIELDS.items())
        return f"FT.CREATE idx ON {'JSON' if self.is_json else 'HASH'} PREFIX 1 doc: SCHEMA {fields}".split()

    def write(self, count: int) -> list[list[Any]]:
        """Replace or delete random documents."""
        rng, commands = self.rng, []
        for _ in range(count):
            key = f"doc:{rng.randrange(80)}"
            self.documents.pop(key, None)
            commands.append(["DEL", key])
            if rng.random() < 0.1:
                continue
            values: Row = {
                "team": rng.choice("aAbc"),
                "title": " ".join(rng.sample(["red", "green", "größe"], 2)),
                "n": rng.randrange(5),
                "x": rng.choice(REALS),
                "note": rng.choice("pqr"),
            }
            row = self.documents[key] = {name: value for name, value in values.items() if rng.random() < 0.85}
            row["v"] = rng.randrange(12)
            if self.is_json:
                commands.append(["JSON.SET", key, "$", json.dumps(row | {"v": [row["v"]]})])
            else:
                commands.append(
                    ["HSET", key, *(part for pair in (row | {"v": struct.pack("<f", row["v"])}).items() for part in pair)]
                )
        return commands

    def aggregation(self) -> tuple[list[Any], int, list[dict[bytes, Any]]]:
        """Return a command, the total in its reply, and its rows."""
        rng = self.rng
        query = rng.choice(list(QUERIES))
        rows = [row | {"__key": key} for key, row in sorted(self.documents.items()) if QUERIES[query](row)]
        names = ["__key", "team", "title", "n", "x", "note"]
        loads = ["@__key", "@team", "title", "@n", "@x", "$.note" if self.is_json else "note", "AS", "note"]
        steps: list[Any] = ["LOAD", len(loads), *loads]
        if rng.random() < 0.3:
            count = rng.choice([1, 7, 30])
            query, names = f"({query})=>[KNN {count} @v $v AS d]", [*names, "d"]
            steps += ["PARAMS", 2, "v", struct.pack("<f", 5), "DIALECT", 2]
            rows = ordered([row | {"d": (row["v"] - 5) ** 2} for row in rows], "d", False)[:count]
        if rng.random() < 0.5:
            steps += ["FILTER", text := rng.choice(list(FILTERS))]
            rows = list(filter(FILTERS[text], rows))
        if rng.random() < 0.5:
            steps += ["APPLY", text := rng.choice(list(APPLIES)), "AS", "a"]
            rows, names = [row | {"a": APPLIES[text](row)} for row in rows], [*names, "a"]
        total = len(rows)
        if rng.random() < 0.3:
            rows = self._arrange(steps, rows, names)
        if rng.random() < 0.5:
            rows, names = self._group(steps, rows, names)
            total = len(rows)
            if rng.random() < 0.5:
                rows = self._arrange(steps, rows, [names[0], "c"])
        elif not {"SORTBY", "LIMIT"} & set(steps) and rng.random() < 0.5:
            rows = self._arrange(steps, rows, names)
        results = [{name.encode(): shown(row[name]) for name in names if name in row} for row in rows]
        return ["FT.AGGREGATE", "idx", query, *steps], total, results

    def _arrange(self, steps: list[Any], rows: list[Row], names: list[str]) -> list[Row]:
        rng = self.rng
        keys = [(name, rng.choice(["ASC", "DESC"])) for name in rng.sample(names, rng.randrange(3))]
        for name, direction in reversed(keys):
            rows = ordered(rows, name, direction == "DESC")
        if keys:
            steps += ["SORTBY", 2 * len(keys), *(part for name, direction in keys for part in (f"@{name}", direction))]
            if rng.random() < 0.3:
                steps += ["MAX", count := rng.choice([1, 5, 100])]
                return rows[:count]
            if rng.random() < 0.3:
                return rows[:10]
        steps += ["LIMIT", offset := rng.choice([0, 3]), count := rng.choice([1, 5, 100])]
        return rows[offset : offset + count]

    def _group(self, steps: list[Any], rows: list[Row], names: list[str]) -> tuple[list[Row], list[str]]:
        properties = self.rng.sample(names, self.rng.randrange(3))
        clauses = {f"r{number}": each for number, each in enumerate(self.rng.sample(list(REDUCERS), 3))} | {"c": "COUNT 0"}
        steps += ["GROUPBY", len(properties), *(f"@{name}" for name in properties)]
        steps += [part for name, clause in clauses.items() for part in ("REDUCE", *clause.split(), "AS", name)]
        groups: dict[tuple[Any, ...], list[Row]] = {}
        for row in rows:
            groups.setdefault(tuple(map(row.get, properties)), []).append(row)
        results = [
            dict(zip(properties, values, strict=True)) | {name: REDUCERS[each](groups[values]) for name, each in clauses.items()}
            for values in sorted(groups, key=lambda values: list(map(rank, values)))
        ]
        return results, [*(properties or ["c"]), *clauses]
