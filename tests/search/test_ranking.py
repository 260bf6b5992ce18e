"""Scores equal those of a plain scan, on any number of nodes and while documents change. Words are stemmed as in Redis."""

import math
from collections import Counter
from itertools import pairwise
from random import Random
from typing import Any

import pytest
from pyroaring import BitMap

from hypercache.search import matching
from hypercache.search.execution import Search, merge
from hypercache.search.query_parser import parse_query
from hypercache.search.ranking import scorers, scoring, stemming
from hypercache.search.ranking.corpus import Corpus
from hypercache.search.request import parse_request
from hypercache.search.text import split_words
from tests.harness.cluster import encoded
from tests.search.model import packed
from tests.search.nodes import apply, keys, simulated
from tests.search.test_against_scan import Hashes, use_tiny_steps
from tests.search.test_limits import calls_of

pytestmark = pytest.mark.few_slots

STEMS = {"cat": "cat", "cats": "cat", "run": "run", "runs": "run", "running": "run", "dog": "dog", "cart": "cart", "the": "the"}
WEIGHTS = {"title": 2.5, "body": 1, "code": 1}
CREATE = "FT.CREATE idx SCORE 0.5 SCHEMA title TEXT WEIGHT 2.5 body TEXT code TEXT NOSTEM n NUMERIC tags TAG"
SCORERS = ["BM25STD", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX", "DOCSCORE"]


class Library:
    """Random documents and ranked queries. A query is a function from a document to its score, or to None if it does not match."""

    def __init__(self, seed: int, count: int = 30) -> None:
        self.rng = Random(seed)
        self.keys = [f"doc:{number}" for number in range(count)]
        self.documents: dict[str, dict[str, Any]] = {}
        self.scorer, self.is_stemmed = "", False
        self.words: list[list[Any]] = []  # for each scored word of the query, its tests of a field and a word

    def write(self, key: str | None = None) -> list[list[Any]]:
        rng, key = self.rng, key or self.rng.choice(self.keys)
        self.documents.pop(key, None)
        if rng.random() < 0.1:
            return [["DEL", key]]
        fields = {name: rng.choices(list(STEMS), k=rng.randint(1, 5)) for name in WEIGHTS if rng.random() < 0.7}
        self.documents[key] = fields | {"n": rng.randrange(4), "tags": rng.sample(["red", "rose", "blue"], rng.randrange(3))}
        stored = [part for name, words in fields.items() for part in (name, ", ".join(words))]
        return [["DEL", key], ["HSET", key, "n", self.documents[key]["n"], "tags", ",".join(self.documents[key]["tags"]), *stored]]

    def search(self) -> tuple[list[Any], list[tuple[bytes, float]]]:
        self.scorer, self.is_stemmed, self.words = self.rng.choice(SCORERS), self.rng.random() < 0.7, []
        text, score = self._query(self.rng.randrange(3), True)
        scores = {key: self._finish(doc, value) for key, doc in self.documents.items() if (value := score(doc)) is not None}
        command = ["FT.SEARCH", "idx", text, "DIALECT", 2, "NOCONTENT", "WITHSCORES", "SCORER", self.scorer, "LIMIT", 0, 100]
        command += ["VERBATIM"] * (not self.is_stemmed) + ["SORTBY", "n"] * (self.rng.random() < 0.2)
        return command, {key.encode(): pytest.approx(value) for key, value in scores.items()}

    def _length(self, doc: Any) -> int:
        return sum(math.ceil(weight * sum(word != "the" for word in doc.get(name, []))) for name, weight in WEIGHTS.items())

    def _term(self, test: Any) -> Any:
        def frequency(doc: Any) -> float:
            return sum(weight for name, weight in WEIGHTS.items() for word in doc.get(name, []) if test(name, word))

        return self._scored(frequency)

    def _scored(self, frequency: Any, *, is_range: bool = False) -> Any:
        total, having = len(self.documents), sum(bool(frequency(doc)) for doc in self.documents.values())
        average = sum(map(self._length, self.documents.values())) / total

        def score(doc: Any) -> float | None:
            if not (count := frequency(doc)):
                return None
            if self.scorer == "BM25STD":
                rarity = math.log(1 + (total - having + 0.5) / (having + 0.5))
                return 0 if is_range else rarity * count * 2.2 / (count + 1.2 * (0.25 + 0.75 * self._length(doc) / average))
            value = count * (1 if self.scorer == "DISMAX" or is_range else math.log2(1 + total / having))
            return value / {"BM25": count + 0.6 * (1 + average), "TFIDF.DOCNORM": self._length(doc) or 1}.get(self.scorer, 1)

        return score

    def _any(self, parts: list[Any]) -> Any:
        def score(doc: Any) -> float | None:
            values = [value for part in parts if (value := part(doc)) is not None]
            return (max if self.scorer == "DISMAX" else sum)(values) if values else None

        return score

    def _word(self, is_scored: bool) -> tuple[str, Any]:
        scope, names = self.rng.choice([("", WEIGHTS), ("@title:", ["title"]), ("@body|code:", ["body", "code"])])
        word = self.rng.choice([*list(STEMS)[:-1], "ca*", "*un*"])
        tests = [lambda name, each: name in names and (word.strip("*") in each if "*" in word else each == word)]
        if self.is_stemmed and word in STEMS:
            stemmed, stem = set(names) - {"code"}, STEMS[word]
            tests.append(lambda name, each: name in stemmed and STEMS[each] == stem != each)
            tests.append(lambda name, each: name in stemmed and each == stem != word)
        self.words += [tests] * is_scored
        return scope + word, self._any([self._term(test) for test in tests])

    def _query(self, depth: int, is_scored: bool) -> tuple[str, Any]:
        kind = self.rng.choice(
            ["word", "word", "word", "number", "tags", *["and", "or", "or", "not", "optional", "weight"] * depth]
        )
        if kind == "word":
            return self._word(is_scored)
        if kind == "number":
            return "@n:[1 2]", self._scored(lambda doc: 1 <= doc["n"] <= 2, is_range=True)
        if kind == "tags":
            tags = self.rng.sample(["red", "blue", "r*"], self.rng.randint(1, 2))
            tests = [lambda doc, tag=tag: any(each.startswith(tag.strip("*")) for each in doc["tags"]) for tag in tags]
            return f"@tags:{{{'|'.join(tags)}}}", self._any(list(map(self._scored, tests)))
        text, score = self._query(depth - 1, is_scored and kind != "not")
        if kind == "not":
            return f"-({text})", lambda doc: 0 if score(doc) is None else None
        if kind == "optional":
            return f"~({text})", lambda doc: score(doc) or 0
        if kind == "weight":
            return f"({text})=>{{$weight: 3}}", lambda doc: score(doc) and 3 * score(doc)
        other_text, other = self._query(depth - 1, is_scored)
        if kind == "or":
            return f"({text}) | ({other_text})", self._any([score, other])
        return f"({text}) ({other_text})", lambda doc: None if None in (score(doc), other(doc)) else score(doc) + other(doc)

    def _finish(self, doc: Any, value: float) -> float:
        words = [(name, word) for name in WEIGHTS for word in doc.get(name, []) if word != "the"]
        if self.scorer == "TFIDF":
            frequencies: Any = Counter()
            for name, word in words:
                frequencies[word] += WEIGHTS[name]
            value /= max(frequencies.values(), default=1)
        if self.scorer in ("BM25", "TFIDF", "TFIDF.DOCNORM"):
            offsets = [[at for at, each in enumerate(words) if any(test(*each) for test in tests)] for tests in self.words]
            gaps = [min(abs(a - b) for a in first for b in second) for first, second in pairwise(filter(None, offsets))]
            value /= math.isqrt(sum(gap * gap for gap in gaps)) or 1
        return {"DOCSCORE": 0.5, "DISMAX": value}.get(self.scorer, value / 2)


def scores_of(reply: list[Any]) -> dict[bytes, float]:
    return dict(zip(reply[1::2], map(float, reply[2::2]), strict=True))


@pytest.mark.parametrize("size", [3, pytest.param(5, marks=pytest.mark.slow)])
def test_scores_are_those_of_a_scan_and_the_same_on_any_number_of_nodes(size: int) -> None:
    library, clients = Library(size), [simulated(1).client(1), simulated(size).client(2)]
    commands = [CREATE.split(), *(each for key in library.keys for each in library.write(key))]
    for _ in range(10 * size):
        for client in clients:
            apply(client, commands)
        command, expected = library.search()
        alone, spread = (client.ask(*command) for client in clients)
        assert (scores_of(alone), alone[0]) == (expected, len(expected)), command
        assert spread == alone, command
        if "SORTBY" not in command:
            assert list(scores_of(alone)) == sorted(expected, key=lambda key: (-scores_of(alone)[key], key))
        commands = library.write()


@pytest.mark.parametrize("is_large", [False, True])
def test_scores_are_those_of_the_start_while_documents_change(is_large: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if is_large:
        use_tiny_steps(monkeypatch, 30)
        monkeypatch.setattr(scoring, "_SEARCHED_WORDS_MAX_COUNT", 1)
    monkeypatch.setattr(matching, "STEP_COMPARISONS_COUNT", 200 if is_large else 30)
    monkeypatch.setattr(scoring, "_CHUNK_COUNT", 7)
    library, hashes, changes = Library(is_large, 15), Hashes(CREATE.split()), 0
    for key in library.keys:
        hashes.apply(library.write(key))
    for _ in range(60):
        command, expected = library.search()
        request = parse_request(encoded(tuple(command))[1:], 2)
        steps = Search(hashes.index, request, parse_query(hashes.index.schema, request)).run(None)
        with pytest.raises(StopIteration) as end:
            for step in range(100_000):
                next(steps)
                if step < 10:
                    hashes.apply(library.write())
                    changes += 1
        assert {key: end.value.value.scores[key] for key in merge(request, [end.value.value])[1]} == expected, command
    assert changes > 100


def animals(options: str = "") -> Any:
    client = simulated(1).client(1)
    create = f"FT.CREATE idx {options} SCHEMA t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2".split()
    texts = {"a": "dogs and cats", "b": "cat cat", "c": "Häuser \udcff\udcfeings"}
    apply(client, [create])
    for number, (key, text) in enumerate(texts.items()):
        apply(client, [["HSET", key, "t", text.encode("utf-8", "surrogateescape"), "v", packed([number])]])
    return client


def test_every_query_is_ranked_and_stemmed() -> None:
    client = animals()
    assert (keys(client, "cat"), keys(client, "cat", "LANGUAGE", "English"), keys(client, "*")) == ("b a", "b a", "a b c")
    assert keys(client, "cat", "VERBATIM") == keys(client, '"cat"') == "b"
    assert keys(client, b"\xff\xfeings") == "c"
    assert client.ask("FT.AGGREGATE", "idx", "dog", "LOAD", 1, "@t") == [1, [b"t", b"dogs and cats"]]


def test_queries_are_stemmed_in_the_language_of_their_index() -> None:
    assert keys(animals(options="LANGUAGE german"), "haus") == "c"


def test_replies_have_the_scores_also_in_the_order_of_distances() -> None:
    client = animals()
    command = ["FT.SEARCH", "idx", "cat=>[KNN 2 @v $v]", "PARAMS", 2, "v", packed([0]), "WITHSCORES", "SCORER", "DISMAX"]
    assert client.ask(*command, "RETURN", 1, "t") == [2, b"a", b"1", [b"t", b"dogs and cats"], b"b", b"2", [b"t", b"cat cat"]]
    client.ask("HELLO", 3)
    assert client.ask(*command, "NOCONTENT")[b"results"][1] == {b"id": b"b", b"score": 2.0, b"values": []}


def hotels(size: int) -> Any:
    client = simulated(size).client(1)
    create = "FT.CREATE idx SCHEMA t TEXT plan TAG n NUMERIC at GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
    apply(client, [create.split()])
    for n, (key, text, plan) in enumerate([("a", "hotel bar", "free"), ("b", "hotel spa", "paid"), ("c", "inn", "free,paid")]):
        apply(client, [["HSET", key, "t", text, "plan", plan, "n", n, "at", f"{n},0", "v", packed([n])]])
    return client


@pytest.mark.medium
@pytest.mark.parametrize("size", [1, 3])
def test_optional_and_weighted_conditions_change_the_order(size: int) -> None:
    client = hotels(size)
    orders = {
        "hotel ~@plan:{paid}": "b a",
        "hotel ~@plan:{pa*}": "b a",
        "hotel ~@plan:{w'p?id'}": "b a",
        "~@plan:{paid}": "c b a",
        "@plan:{free} | @plan:{paid}=>{$weight: 5}": "c b a",
        "@plan:{free}=>{$weight: 5} | @plan:{paid}": "c a b",
        "(hotel ~@plan:{paid})=>[KNN 2 @v $v]": "b a",
        "(~inn)=>[KNN 3 @v $v]": "c a b",
        "(~inn)=>[KNN 2 @v $v]": "a b",
        "hotel ~@n:[1 1]": "a b",  # as in Redis, BM25STD does not score ranges
    }
    assert {query: keys(client, query, "DIALECT", 2, "PARAMS", 2, "v", packed([0])) for query in orders} == orders
    for scorer in ("TFIDF", "TFIDF.DOCNORM", "BM25", "DISMAX"):
        assert {keys(client, f"hotel ~{each}", "SCORER", scorer) for each in ("@n:[1 1]", "@at:[1 0 1 km]")} == {"b a"}
    command = "FT.AGGREGATE idx ~@plan:{paid} ADDSCORES SCORER DISMAX SORTBY 1 @__score"
    assert [row[1] for row in client.ask(*command.split())[1:]] == [b"0", b"1", b"1"]


def test_plain_filters_keep_the_order_of_keys_or_distances_unless_scores_are_requested() -> None:
    client, vector = hotels(1), ("PARAMS", 2, "v", packed([0]))
    assert [keys(client, each) for each in ("*", "@plan:{free}", "@plan:{free|paid}")] == ["a b c", "a c", "c a b"]
    assert keys(client, "@plan:{free|paid}=>[KNN 3 @v $v]", *vector) == "a b c"
    assert keys(client, "*=>[KNN 1 @v $v]", *vector, "WITHSCORES") == "a 0"
    scores = scores_of(client.ask("FT.SEARCH", "idx", "*", "NOCONTENT", "WITHSCORES"))
    assert list(scores.items()) == [(key, pytest.approx(2.2 / (1.3 + 0.54 * n))) for key, n in ((b"c", 1), (b"a", 2), (b"b", 2))]


def test_unknown_scorers_and_languages_are_refused() -> None:
    client = animals()
    assert str(keys(client, "cat", "SCORER", "HAMMING")) == "ERR SCORER 'HAMMING' is not supported"
    assert str(keys(client, "cat", "LANGUAGE", "chinese")) == "ERR LANGUAGE 'chinese' is not supported"
    assert all(map(stemming.stemmer_of, stemming.LANGUAGES))


@pytest.mark.parametrize(
    ("text", "query", "scorer"),
    [
        (" ".join(f"w{number}" for number in range(300)), "|".join(f"w{number}" for number in range(50)), "TFIDF"),
        ("x " * 300, "x " * 50, "BM25"),
        ("x y", "x " * 1000, "BM25STD"),
    ],
    ids=["distinct words", "repeated words", "many terms"],
)
def test_steps_of_scoring_do_not_grow_with_the_query(text: str, query: str, scorer: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(matching, "STEP_COMPARISONS_COUNT", 200)
    hashes = Hashes(["FT.CREATE", "idx", "SCHEMA", "t", "TEXT"])
    hashes.apply([["HSET", "a", "t", text]])
    request = parse_request(encoded(("idx", query, "SCORER", scorer, "VERBATIM")), 2)
    condition, corpus = parse_query(hashes.index.schema, request).condition, Corpus(1, 300, [1] * len(split_words(query)), [])
    with hashes.index.snapshot(None) as snapshot:
        matcher = matching.Matcher(hashes.index, snapshot)
        steps, chunks, calls = scoring.Scoring(matcher, condition, scorers.SCORERS[scorer], corpus).scores(BitMap([0])), [], []
        while not chunks or not chunks[-1]:
            calls.append(calls_of(lambda: chunks.append(next(steps))))
    assert max(calls) < 5000


def test_words_of_a_long_text_are_counted_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scoring, "STEP_READ_BYTES", 5)
    words = Random(1).choices(["x", "x", "xy", "z"], k=500)
    hashes, steps = Hashes(["FT.CREATE", "idx", "SCHEMA", "t", "TEXT"]), 0
    hashes.apply([["HSET", "a", "t", " ".join(words)]])
    request = parse_request(b"idx x* WITHSCORES SCORER DISMAX".split(), 2)
    search = Search(hashes.index, request, parse_query(hashes.index.schema, request)).run(None)
    with pytest.raises(StopIteration) as end:
        while next(search) is None:
            steps += 1
    assert end.value.value.scores == {b"a": 500 - words.count("z")}
    assert steps > 100


def test_counts_of_a_replaced_index_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    client = simulated(3).client(1)
    apply(client, [CREATE.split(), ["HSET", "a", "body", "cat"]])
    monkeypatch.setattr("hypercache.search.commands.add_up", lambda _: Corpus(1, 1, [], []))
    assert str(keys(client, "cat", "WITHSCORES")) == "TRYAGAIN the index was replaced during the search"
