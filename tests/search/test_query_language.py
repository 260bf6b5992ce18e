"""Each production of the query language is answered as Redis answers it, or refused with the cause."""

from typing import Any

import pytest

from tests.search.nodes import apply, keys, simulated
from tests.search.test_commands import PARAMETERS, filled

pytestmark = pytest.mark.few_slots

ALBUMS = {
    "a": {"t": "The Razors Edge", "u": "live", "g": "hard-rock, pop", "x": "Pop", "n": 1, "at": "13.4,52.52"},
    "b": {"t": "Edge of the World", "u": r"razor 20 e\-mail", "g": r"pip,new york,c:\dir", "x": "pop", "n": 2, "at": "13.5 52.52"},
    "c": {"t": "edge world", "u": r"\-20 cat", "g": "p?p,a$b,50%,-x,it's", "n": 3, "at": "-179.99,0"},
}
VALUES = {"p": "azo", "word": "Razers", "glob": "R?z*", "york": "york", "none": "", "lon": 13.4, "km": "KM", "two": 2}
ALBUM_PARAMETERS = ("PARAMS", 2 * len(VALUES), *(word for pair in VALUES.items() for word in pair))


@pytest.fixture(scope="module")
def shared() -> Any:
    return filled()


@pytest.fixture(scope="module")
def albums() -> Any:
    client = simulated(1).client(1)
    schema = ["t", "TEXT", "u", "TEXT", "g", "TAG", "x", "TAG", "CASESENSITIVE", "n", "NUMERIC", "at", "GEO"]
    apply(client, [["FT.CREATE", "idx", "SCHEMA", *schema]])
    apply(client, [["HSET", key, *(word for pair in fields.items() for word in pair)] for key, fields in ALBUMS.items()])
    return client


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("", ""),
        ("QUICK fox", "b a"),
        ("@title:quick fox", "b a"),
        ("@title:(quick fox)", "a"),
        ("the quick, and the fox?", "b a"),
        ("the", ""),
        ("@body:a", "d"),
        ('@title:("the quick")', "b a"),
        ("@title:'quick brown'", "b"),
        ('"brown quick"', ""),
        ("dog", "b"),
        ("ann@example.org", "a"),
        ("quick-fox", "b a"),
        ("quick -dogs", "a"),
        ("-dogs quick", "a"),
        ("quick ~example", "a b"),
        ("~@title:(dogs | dog)", "b a c d"),
        ("quick ~examples", "a b"),
        ("example=>{$weight: 1000} | dogs=>{$weight: 1e6}", "b a"),
        ("@body:(example) => { $weight: $two; $inorder: false; $slop: -1; } | dogs=>{$weight:0.1}", "a b"),
        ("quick dogs | example fox", "b a"),
        (r"@title:memories\.ann", "c"),
        (r"@title:memories\.*", "c"),
        ("@title:memories", ""),
        ("οδοσ*", "c"),
        ('@title:""', "d"),
        ("@title:*", "a b c d"),
        ("(* @tags:{red})", "a"),
        ("$word", "b a"),
        ("@tags:{ new york | dark-blue }", "b a"),
        ('@tags:{"New York"}', "b"),
        ("@tags:{$tag}", "a"),
        ('@tags:{""}', "c"),
        ("@tags:{red}@n:[1 1]", "a"),
        ("(@tags:{red})| (@n:[2.5])", "a b"),
        ("ismissing(@tags)", "d"),
        ("@n:[-$two, $two]", "a"),
        ("@n:[(-inf 1e1]", "a b"),
        ("@n>=1 @n!=2.5", "a"),
        ("@n<1 | @n==2.5", "b c"),
        ("*=>[KNN $two @v $v]", "b a"),
        ("@n>1=>[KNN 2 @v $v]=>{$SHARD_K_RATIO: 0.5}", "b"),
        ("(@v:[VECTOR_RANGE 0 $v])=>{$yield_distance_as: d; $weight: 2}", "b"),
        ("(@n:[-inf 1])=>[knn 9 @v $v HYBRID_POLICY BATCHES BATCH_SIZE 5 EF_RUNTIME $two AS d]", "a c"),
        ("@v:[VECTOR_RANGE 1 $v]=>{$YIELD_DISTANCE_AS: d; $EPSILON: 0.1} (@tags:{red})", "a"),
        ("@v:[VECTOR_RANGE 1 $v]=>[KNN 1 @v $v]=>{$yield_distance_as: d}", "b"),
    ],
)
def test_query(shared: Any, query: str, expected: str) -> None:
    assert keys(shared, query, *PARAMETERS, "dialect", 2) == expected


@pytest.mark.parametrize(
    ("query", "first", "second"),
    [
        ("@title:quick fox", "a", "b a"),
        ("-quick dogs", "a c d", ""),
        ("@title:dogs|example", "b", "b a"),
        ("@n:[1 1] @tags:{red} | @n:[2 3]", "a", "a b"),
    ],
)
def test_dialects_differ_in_precedence(shared: Any, query: str, first: str, second: str) -> None:
    assert (keys(shared, query), keys(shared, query, "DIALECT", 2)) == (first, second)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (["%quick fox%"], "fuzzy matching needs one word"),
        (["%%fox%"], "as many % after it as before it"),
        (["50%"], "expected a word for fuzzy matching"),
        (["%%%%fox%%%%"], "at most 3 %"),
        (["%" + "x" * 257 + "%"], "at most 256 characters"),
        (["w'" + "?" * 257 + "'", "DIALECT", 2], "at most 256 characters"),
        (["@tags:{%red%}"], "fuzzy matching (%) cannot be used in a tag"),
        (["@tags:{(red|blue)}"], "parenthesis cannot be used in a tag"),
        (['@tags:{"red}'], "quote cannot be used in a tag"),
        (["@tags:{'re*'}"], "need DIALECT 2"),
        (["@tags:{$tag.x}"], "a parameter must be a whole word"),
        *(([query], "in the middle of a term is not supported") for query in ("$word*x", '"f"*x', "f*$word")),
        (['""*'], "expected characters"),
        (["fox=>{$inorder: true}"], "'$inorder' is not supported"),
        (["fox=>{$yield_distance_as: d}"], "'$yield_distance_as' is not supported"),
        (["fox=>{$weight: inf}"], "$weight can be at most 1000000"),
        (["(fox=>{$weight: 1001} dogs)=>{$weight: 1000}"], "$weight can be at most 1000000"),
        (["fox=>{$weight: -1}"], "$weight must be a number of at least 0"),
        (["(quick fox)=>{$slop: 0}"], "'$slop' is not supported"),
        (["w'f?x'"], "wildcard matching"),
        (["f*x"], "in the middle of a term is not supported"),
        (["@tags:{r*d}"], "in the middle of a term is not supported"),
        (["fox=>{$phonetic: true}"], "'$phonetic' is not supported"),
        (["*=>[KNN 1 @v $v SEARCH_WINDOW_SIZE 3]"], "'SEARCH_WINDOW_SIZE' is not supported"),
        *((["*", option, 1], f"option {option} is not supported") for option in ("INKEYS", "SLOP", "WITHPAYLOADS", "HIGHLIGHT")),
        (["*", "DIALECT", 3], "DIALECT 3 is not supported"),
        (["(fox"], "Syntax error at offset 4 at the end: expected ')'"),
        (["fox )"], "Syntax error at offset 4 near ')'"),
        (["@title: @tags:{red}"], "expected a word or a phrase"),
        (["@tags:{}"], "expected a tag"),
        (["@n:[a 1]"], "'a' is not a number"),
        (["@nope:x"], "Unknown field 'nope'"),
        (["@tags:red"], "field 'tags' is of type TAG, but is queried as TEXT"),
        (["@rank:[1 2]"], "NOINDEX"),
        (["ismissing(@n)"], "needs INDEXMISSING"),
        (['@body:""'], "needs INDEXEMPTY for field 'body'. Use `INDEXEMPTY` in field creation"),
        (["$nope"], "No such parameter 'nope'"),
        (["*=>[KNN 1 @v $short]"], "has 3 bytes instead of 8"),
        (["*=>[KNN 1 @v $v AS n]"], "already in use"),
        (["*=>[KNN 10001 @v $v]"], "at most 10000"),
        (["(" * 65 + "a" + ")" * 65], "at most 64 levels"),
        (["x " * 16385], "at most 16384 terms"),
        (["x" * (2**20 + 1)], "at most 1048576 bytes"),
        (["*", "LIMIT", -1, 1], "must be an integer of at least 0"),
        (["*", "RETURN", 2, "n"], "announces 2 arguments"),
        (["*", "SORTBY", "v"], "cannot sort by 'v'"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_search_is_refused_with_the_cause(shared: Any, arguments: list[Any], error: str) -> None:
    assert error in str(shared.ask("FT.SEARCH", "idx", arguments[0], *PARAMETERS, *arguments[1:]))


def check_with_negation(client: Any, query: str, expected: str, dialect: int) -> None:
    others = " ".join(key for key in ALBUMS if key not in expected)
    assert [keys(client, each, *ALBUM_PARAMETERS, "DIALECT", dialect) for each in (query, f"-({query})")] == [expected, others]


@pytest.mark.parametrize("dialect", [1, 2])
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("@t:(*$p*)", "a"),
        ("*$p*", "a b"),
        ("*$p", ""),
        ("$none", ""),
        ('"raz"*', "a b"),
        ('@t:*"ZORS"', "a"),
        ('*"e-m"*', "b"),
        ('"razors\0edge"*', ""),
        ("%razor%", "a b"),
        ("@t:%rasor%", ""),
        ("@t:%%rasor%%", "a"),
        ("@t:(%%% RASER %%%)", "a"),
        ("%$word%", "a"),
        ("%%%$none%%%", "c b"),
        (r"%e\-mall%", "b"),
        ("%tha%", ""),
        ("th*", ""),
        ("*he", ""),
        ("*e*", "a b c"),
        ('"edge world"', "c b"),
        ('"edge of the world"', "c b"),
        ('"world edge"', ""),
        ("-20", "c"),
        ("-2*", "c"),
        (r"-\20", "a c"),
        ("edge,-live", "c b"),
        ("edge-(live)", "c b"),
        ("edge- live", "a"),
        ("edge@u:live", "a"),
        ("20'' razor<", "b"),
        ("?edge = $ live 'live", "a"),
        ('@g:{*"d-r"*}', "a"),
        ('@g:{"hard-"*}', "a"),
        ('@g:{*"w york"}', "b"),
        ('@g:{"p?p"}', "c"),
        (r'@g:{"C:\dir"}', "b"),
        (r'@g:{"c:\\dir"}', "b"),
        ("@g:{new   york}", "b"),
        ("@g:{new $york}", "b"),
        ("@g:{*$york}", "b"),
        ("@g:{'pop'}", "a"),
        *((f"@g:{{{tag}}}", "c") for tag in ("a$b", "50%", "-x", "it's")),
        ("@n:[+$two +inf]", "b c"),
        ("@at:[13.4 52.52 1 m]", "a"),
        ("@at:[$lon 52.52 6.7 $km]", "a"),
        ("@at:[13.4, 52.52, 6.8, km]", "a b"),
        ("@at:[13.4 52.52 4.3 mi]", "a b"),
        ("@at:[13.4 52.52 22000 ft]", "a"),
        ("@at:[180 0 $two km]", "c"),
    ],
)
def test_query_and_its_negation_in_both_dialects(albums: Any, query: str, expected: str, dialect: int) -> None:
    check_with_negation(albums, query, expected, dialect)


@pytest.mark.parametrize(
    ("query", "first", "second"),
    [
        ("@t:'raz*'", "a", ""),
        ("'edge razors'", "a b", ""),
        ("@t:'razors edge'", "a", "a"),
        ("@t:'edge live'", "", ""),
        ("@t:edge , live", "", "a"),
        ("@t:'razor'|'cat'", "a", "c"),
        ('@t:razors|"cat"', "a", "a c"),
        ("@t:razors|%cot%", "a", "a c"),
        ("live ~razors cat", "a", ""),
    ],
)
def test_dialects_differ_in_quotes_and_scope(albums: Any, query: str, first: str, second: str) -> None:
    check_with_negation(albums, query, first, 1)
    check_with_negation(albums, query, second, 2)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("w'R?z*s'", "a"),
        ("\"w'r?z*s'\"", "a"),
        ("@u:(w'$glob')", "b"),
        ("edge,w'c?t'", "c"),
        ("w't?e'", ""),
        ("@g:{w'p?p'}", "a b c"),
        (r"@g:{w'p\?p' | w'h*-*k'}", "a c"),
        (r"@g:{w'it\'?'}", "c"),
        ("@x:{w'P?p'}", "a"),
    ],
)
def test_wildcard_needs_dialect_2(albums: Any, query: str, expected: str) -> None:
    check_with_negation(albums, query, expected, 2)
    assert "needs DIALECT 2" in str(keys(albums, query, *ALBUM_PARAMETERS))


@pytest.mark.parametrize(
    ("query", "options", "expected"),
    [
        ("*", "FILTER n (1 +inf FILTER n -inf (3", "b"),
        ("live | cat", "FILTER n 2 3", "c"),
        ("the", "FILTER n 1 3", ""),
        ("edge", "GEOFILTER at 13.5 52.52 1 km", "b"),
        ("raz*", "INFIELDS 1 u", "b"),
        ("@t:raz*", "INFIELDS 1 u", ""),
        ("raz*", "INFIELDS 0 SORTBY n DESC WITHCOUNT", "b a"),
        ('"edge in a world"', "SCORER DOCSCORE", "b c"),
        ('"edge world"', "NOSTOPWORDS", "c"),
        ("th*", "NOSTOPWORDS", "a b"),
    ],
)
def test_options_that_change_the_condition(albums: Any, query: str, options: str, expected: str) -> None:
    assert keys(albums, query, *options.split()) == expected


@pytest.mark.parametrize(
    ("query", "options", "error"),
    [
        ("@at:[181 0 1 km]", "", "the longitude must be within"),
        ("@at:[0 0 -1 km]", "", "the radius must be a number of at least 0"),
        ("@at:[0 0 1 yd]", "", "m, km, mi or ft, not 'yd'"),
        ("@at:[0 0]", "", "expected a radius"),
        ("*", "FILTER n x 1", "'x' in FILTER is not a number"),
        ("*", "FILTER t 1 2", "is of type TEXT, but is queried as NUMERIC"),
        ("*", "GEOFILTER n 1 2 3 m", "is of type NUMERIC, but is queried as GEO"),
        ("*", "INFIELDS 1 nope", "Unknown field 'nope'"),
        ("*", "FILTER n 1 2 " * 1025, "at most 1024 filters"),
    ],
    ids=lambda value: value[:40],
)
def test_filter_is_refused_with_the_cause(albums: Any, query: str, options: str, error: str) -> None:
    assert error in str(keys(albums, query, *options.split()))


@pytest.mark.parametrize(("tag", "query"), [("(555", "(555"), ("(555) 01", "(55*"), ("%d% off", "%d%*")])
def test_punctuation_that_cannot_be_an_operator_belongs_to_the_tag(tag: str, query: str) -> None:
    client = simulated(1).client(1)
    apply(client, [["FT.CREATE", "idx", "SCHEMA", "g", "TAG"], ["HSET", "a", "g", tag], ["HSET", "b", "g", "555"]])
    assert keys(client, f"@g:{{{query}}}") == "a"
