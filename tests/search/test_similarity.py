"""Fuzzy matching, wildcards and phrases with stop words agree with plain implementations."""

from fnmatch import fnmatchcase
from random import Random

import pytest

from hypercache.errors import CommandError
from hypercache.search import query
from hypercache.search.documents import Document
from hypercache.search.syntax.similarity import fuzzy, wildcard
from hypercache.search.text import join_words
from tests.search.model import edit_distance


@pytest.mark.medium
def test_fuzzy_matching_is_the_levenshtein_distance() -> None:
    rng, letters = Random(1), "ab.ß\udcff"
    for _ in range(300):
        word, edits = "".join(rng.choices(letters, k=rng.randint(0, 7))), rng.randint(1, 3)
        test = fuzzy(word, edits).test
        for _ in range(30):
            term = "".join(rng.choices(word + "ab", k=rng.randint(1, 9)))
            assert bool(test(term)) == (edit_distance(word, term) <= edits), (word, term, edits)


@pytest.mark.medium
def test_wildcards_agree_with_fnmatch() -> None:
    rng = Random(2)
    for _ in range(500):
        symbols = rng.choices(["a", "b", ".", "?", "*", "*", r"\*", r"\?"], k=rng.randint(0, 7))
        similarity, glob = wildcard("".join(symbols)), "".join(f"[{each[1]}]" if each[1:] else each for each in symbols)
        for _ in range(40):
            term = "".join(rng.choices("aaabb.*?\n", k=rng.randint(0, 7)))
            assert bool(term.startswith(similarity.prefix) and similarity.test(term)) == fnmatchcase(term, glob), (glob, term)


def test_wildcard_does_not_backtrack_and_refuses_a_term_that_would_block_the_node() -> None:
    assert not wildcard("*a" * 120 + "*b").test("a" * 10_000)
    test = wildcard("*" + "a?" * 64 + "*").test
    assert test("a" * 32_768)
    with pytest.raises(CommandError, match="too long for this wildcard pattern: over 32768 characters"):
        test("a" * 32_769)


def test_phrase_skips_stop_words_at_once_and_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(query, "_PREFILTER_MIN_COUNT", 1)
    monkeypatch.setattr(query, "STEP_TEXT_BYTES", 3)
    rng = Random(3)
    for _ in range(2000):
        values = [rng.choices(["x", "xx", "y", "of", "the"], k=rng.randint(1, 8)) for _ in range(rng.randint(1, 2))]
        phrase = rng.choices(["x", "xx", "y"], k=rng.randint(2, 3))
        kept = [[word for word in value if word not in ("of", "the")] for value in values]
        expected = any(words[start : start + len(phrase)] == phrase for words in kept for start in range(8))
        condition = query.SpacedPhrase(0, tuple(phrase), frozenset(("of", "the", "")))
        document = Document(b"k", 0, (join_words([" ".join(each) for each in values]),), (None,))
        steps = condition.test_in_steps(document)
        with pytest.raises(StopIteration) as end:
            while True:
                next(steps)
        assert bool(condition.select([document])) == end.value.value == expected, (values, phrase)
