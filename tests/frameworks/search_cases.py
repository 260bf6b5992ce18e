"""Quick-start usage of libraries that need JSON and search: ``search_cases.py URL NAME[,NAME…]``.

Each case is a generator that stores data, yields, and then reads and changes that data with the same objects. Once all cases have
yielded, the program prints ``stored`` and reads a line, so that a test can kill a node in between.
The URL ``sentinel://HOST:PORT,HOST:PORT`` makes each library connect through Sentinel.
"""

import asyncio
import datetime
import importlib.metadata
import math
import operator
import os
import re
import sys
import threading
import zlib
from collections.abc import Iterator
from typing import Annotated, Optional, TypedDict

import redis

MASTER = "mymaster"
ADDRESSES = sys.argv[1].removeprefix("sentinel://").split(",") if sys.argv[1].startswith("sentinel:") else []
SENTINELS = [(host, int(port)) for host, port in (each.split(":") for each in ADDRESSES)]
URL = f"redis+sentinel://{','.join(ADDRESSES)}/{MASTER}" if SENTINELS else sys.argv[1]

REDISVL_VERSION = importlib.metadata.version("redisvl")
IS_OLD_REDISVL = REDISVL_VERSION == "0.4.1"
SUFFIX = REDISVL_VERSION.replace(".", "_")
"""Keeps the indexes of the two versions apart on one server."""

DIMENSIONS = 256
STOP_WORDS = frozenset(("a", "i", "is", "of", "s", "the", "to", "what"))


def embed(text: str, **_: object) -> list[float]:
    """Return the word counts of a text, so that texts are close if they share words."""
    vector = [0.0] * DIMENSIONS
    for word in re.findall(r"\w+", text.lower()):
        vector[zlib.crc32(word.encode()) % DIMENSIONS] += word not in STOP_WORDS
    return vector


def embed_many(texts: list[str], **_: object) -> list[list[float]]:
    return [embed(text) for text in texts]


def cosine_distance(one: list[float], other: list[float]) -> float:
    return 1 - sum(map(operator.mul, one, other)) / math.hypot(*one) / math.hypot(*other)


def is_near(value: str | float, expected: float) -> bool:
    return math.isclose(float(value), expected, abs_tol=1e-5)


def connection() -> dict:
    """Return RedisVL's arguments for the server. Version 0.4.1 has no Sentinel URLs."""
    return {"redis_client": redis.Sentinel(SENTINELS).master_for(MASTER)} if SENTINELS and IS_OLD_REDISVL else {"redis_url": URL}


def vectorizer() -> object:
    from redisvl.utils import vectorize

    return (vectorize.CustomTextVectorizer if IS_OLD_REDISVL else vectorize.CustomVectorizer)(embed, embed_many)


USERS = [
    {"user": "john", "credit_score": "high", "job": "software engineer", "age": 18, "embedding": [0.23, 0.49, -0.18, 0.95]},
    {"user": "mary", "credit_score": "low", "job": "doctor", "age": 24, "embedding": [0.1, -0.3, 0.9, 0.2]},
    {"user": "joe", "credit_score": "medium", "job": "dentist", "age": 35, "embedding": [0.9, 0.9, 0.1, 0.0]},
    {"user": "tyler", "credit_score": "high", "job": "civil engineer", "age": 61, "embedding": [0.2, 0.1, 0.7, 0.6]},
]


def search_index(storage_type: str, algorithm: str) -> Iterator[None]:
    import numpy
    from redisvl.index import SearchIndex
    from redisvl.query import CountQuery, FilterQuery, RangeQuery, VectorQuery
    from redisvl.query.filter import Num, Tag, Text
    from redisvl.schema import IndexSchema

    def stored(user: dict) -> dict:
        return user if storage_type == "json" else user | {"embedding": numpy.array(user["embedding"], "float32").tobytes()}

    def names(query: object) -> list[str]:
        return [each["user"] for each in index.query(query)]

    name = f"user-{storage_type}-{SUFFIX}"
    attributes = {"algorithm": algorithm, "datatype": "float32", "dims": 4, "distance_metric": "cosine"}
    fields = [{"name": "user", "type": "tag"}, {"name": "credit_score", "type": "tag"}, {"name": "age", "type": "numeric"}]
    fields += [
        {"name": "job", "type": "text", "attrs": {"sortable": True}},
        {"name": "embedding", "type": "vector", "attrs": attributes},
    ]
    schema = IndexSchema.from_dict({"index": {"name": name, "prefix": name, "storage_type": storage_type}, "fields": fields})
    index = SearchIndex(schema, **connection())
    index.create()
    index.load([stored(user) for user in USERS[:3]], id_field="user")
    yield
    index.load([stored(USERS[3])], id_field="user")
    assert index.fetch("john")["credit_score"] == "high"
    assert name in index.listall()
    assert int(index.info()["num_docs"]) == 4
    assert SearchIndex.from_existing(name, **connection()).schema.fields["embedding"].attrs.dims == 4

    vector = [0.16, -0.34, 0.98, 0.23]
    distances = {user["user"]: cosine_distance(vector, user["embedding"]) for user in USERS}
    tuning = {"ef_runtime": 100} if algorithm == "hnsw" and not IS_OLD_REDISVL else {}
    query = VectorQuery(vector, "embedding", return_fields=["user"], num_results=3, **tuning)
    assert names(query) == sorted(distances, key=distances.get)[:3]
    assert all(is_near(each["vector_distance"], distances[each["user"]]) for each in index.query(query))
    query.set_filter((Tag("credit_score") == "high") & (Num("age") >= 18))
    assert names(query) == ["tyler", "john"]
    assert names(RangeQuery(vector, "embedding", return_fields=["user"], distance_threshold=0.5)) == ["mary", "tyler"]
    for expression, expected in (
        (Text("job") % "engine*", ["john", "tyler"]),
        (Text("job") == "civil engineer", ["tyler"]),
        (Tag("credit_score") != "high", ["mary", "joe"]),
        ((Num("age") < 24) | (Tag("user") == ["joe", "nobody"]), ["john", "joe"]),
    ):
        assert names(FilterQuery(expression, return_fields=["user"], sort_by="age")) == expected, expression
    pages = index.paginate(FilterQuery(Num("age") > 0, return_fields=["user"], sort_by="age"), page_size=3)
    assert [[each["user"] for each in page] for page in pages] == [["john", "mary", "joe"], ["tyler"]]

    assert index.drop_keys(index.key("john")) == 1
    assert index.query(CountQuery(Tag("credit_score") == "high")) == 1
    index.delete()
    assert not index.exists()
    assert index.client.keys(f"{name}*") == []


def redisvl_json_index() -> Iterator[None]:
    yield from search_index("json", "flat")


def redisvl_hash_index() -> Iterator[None]:
    yield from search_index("hash", "hnsw")


def redisvl_semantic_cache() -> Iterator[None]:
    from redisvl.query.filter import Tag

    module = importlib.import_module("redisvl.extensions.llmcache" if IS_OLD_REDISVL else "redisvl.extensions.cache.llm")
    options = {"name": f"llmcache-{SUFFIX}", "ttl": 360, "distance_threshold": 0.1, "vectorizer": vectorizer()}
    options["filterable_fields"] = [{"name": "user", "type": "tag"}]
    cache = module.SemanticCache(**options, **connection())
    key = cache.store(prompt="What is the capital city of France?", response="Paris", metadata={"n": 1}, filters={"user": "ann"})
    yield
    [hit] = cache.check(prompt="What is France's capital city?")
    assert (hit["response"], hit["metadata"]) == ("Paris", {"n": 1})
    assert 0 < cache.index.client.ttl(key) <= 360
    assert cache.check(prompt="What is France's capital city?", filter_expression=Tag("user") == "bob") == []
    assert cache.check(prompt="What is the capital city of Peru?") == []
    cache.store(prompt="What is the capital city of Peru?", response="Lima", filters={"user": "bob"})

    # A second process finds the index, and compares its schema.
    cache = module.SemanticCache(**options, **connection())
    near, far = cache.check(prompt="Peru's capital city", num_results=5, distance_threshold=0.5)
    assert (near["response"], far["response"]) == ("Lima", "Paris")
    assert is_near(far["vector_distance"], 1 / 3)
    cache.clear()
    assert cache.check(prompt="Peru's capital city") == []
    cache.delete()


def redisvl_message_history() -> Iterator[None]:
    if IS_OLD_REDISVL:
        from redisvl.extensions.session_manager import SemanticSessionManager as SemanticMessageHistory
        from redisvl.extensions.session_manager import StandardSessionManager as MessageHistory
    else:
        from redisvl.extensions.message_history import MessageHistory, SemanticMessageHistory

    messages = [
        {"role": "user", "content": "hello, how are you?"},
        {"role": "llm", "content": "I'm doing fine, thanks."},
        {"role": "user", "content": "what is the weather going to be today?"},
        {"role": "llm", "content": "I don't know"},
    ]
    semantic = SemanticMessageHistory(name=f"semantic-{SUFFIX}", distance_threshold=0.7, vectorizer=vectorizer(), **connection())
    histories = (semantic, MessageHistory(name=f"plain-{SUFFIX}", **connection()))
    for history in histories:
        history.add_messages(messages[:3])
        history.add_message({"role": "user", "content": "weather"}, session_tag="another session")
    yield
    assert semantic.get_relevant("weather", top_k=1) == [messages[2]]
    assert semantic.get_relevant("football") == []
    for history in histories:
        history.add_message(messages[3])
        assert history.get_recent(top_k=1) == messages[3:]
        assert history.messages == messages
        if not IS_OLD_REDISVL:
            assert history.get_recent(role="user") == messages[::2]
        history.drop()
        assert history.get_recent() == messages[:3]
        history.clear()
        assert history.get_recent() == []
        history.delete()


class State(TypedDict):
    steps: Annotated[list[str], operator.add]


def graph(saver: object) -> object:
    """Return a graph of two steps. The second waits for an answer."""
    from langgraph.graph import START, StateGraph
    from langgraph.types import interrupt

    builder = StateGraph(State)
    builder.add_node("draft", lambda _: {"steps": ["draft"]})
    builder.add_node("review", lambda _: {"steps": [interrupt("approve?")]})
    return builder.add_edge(START, "draft").add_edge("draft", "review").compile(checkpointer=saver)


def thread(name: str) -> dict:
    return {"configurable": {"thread_id": name, "checkpoint_ns": ""}}


def langgraph_saver() -> Iterator[None]:
    from langgraph.checkpoint.redis import RedisSaver
    from langgraph.types import Command

    checkpoint = {
        "v": 1,
        "ts": "2024-07-31T20:14:19.804150+00:00",
        "id": "1ef4f797-8335-6428-8001-8a1503f9b875",
        "channel_values": {"my_key": "meow", "node": "node"},
        "channel_versions": {"my_key": 3, "node": 3},
        "versions_seen": {"__input__": {}},
        "pending_sends": [],
    }
    with RedisSaver.from_conn_string(URL, ttl={"default_ttl": 60, "refresh_on_read": True}) as saver:
        saver.setup()
        saver.put(thread("1"), checkpoint, {}, {})
        app, config = graph(saver), thread("user-2")
        # By default LangGraph saves in the background, and a late checkpoint overwrites the saver's mark for the interrupt.
        assert app.invoke({"steps": ["start"]}, config, durability="sync")["steps"] == ["start", "draft"]
        yield
        assert saver.get(thread("1"))["channel_values"] == checkpoint["channel_values"]
        assert [each.checkpoint["id"] for each in saver.list(thread("1"))] == [checkpoint["id"]]
        assert [each.value for each in app.get_state(config).interrupts] == ["approve?"]
        assert app.invoke(Command(resume="yes"), config) == {"steps": ["start", "draft", "yes"]}
        history = list(app.get_state_history(config))
        assert [each.metadata["step"] for each in history] == [2, 1, 0, -1]
        assert app.get_state(history[2].config).values == {"steps": ["start"]}
        assert [each.metadata["step"] for each in saver.list(config, filter={"source": "input"})] == [-1]
        saver.delete_thread("user-2")
        assert (saver.get(config), list(saver.list(config))) == (None, [])
        assert saver.get(thread("1")) is not None


def langgraph_shallow_saver() -> Iterator[None]:
    from langgraph.checkpoint.redis.shallow import ShallowRedisSaver
    from langgraph.types import Command

    with ShallowRedisSaver.from_conn_string(URL) as saver:
        saver.setup()
        app, config = graph(saver), thread("shallow")
        assert app.invoke({"steps": ["start"]}, config)["steps"] == ["start", "draft"]
        yield
        assert app.invoke(Command(resume="yes"), config) == {"steps": ["start", "draft", "yes"]}
        assert [each.values for each in app.get_state_history(config)] == [{"steps": ["start", "draft", "yes"]}]


def langgraph_async_saver() -> Iterator[None]:
    from langgraph.checkpoint.redis.aio import AsyncRedisSaver
    from langgraph.types import Command

    async def case():
        async with AsyncRedisSaver.from_conn_string(URL) as saver:
            await saver.asetup()
            app, config = graph(saver), thread("async")
            assert (await app.ainvoke({"steps": ["start"]}, config))["steps"] == ["start", "draft"]
            yield
            assert await app.ainvoke(Command(resume="yes"), config) == {"steps": ["start", "draft", "yes"]}
            assert [each.metadata["step"] async for each in app.aget_state_history(config)] == [2, 1, 0, -1]
            await saver.adelete_thread("async")
            assert await saver.aget(config) is None

    async def advance() -> None:
        await anext(steps, None)

    # The loop keeps running in between, as in an application, so that it notices closed connections.
    loop, steps = asyncio.new_event_loop(), case()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    asyncio.run_coroutine_threadsafe(advance(), loop).result()
    yield
    asyncio.run_coroutine_threadsafe(advance(), loop).result()


def langgraph_store() -> Iterator[None]:
    from langgraph.store.redis import RedisStore

    ann, bob = ("memories", "ann"), ("memories", "bob")
    index = {"dims": DIMENSIONS, "distance_type": "cosine", "fields": ["text"], "embed": embed_many}
    with RedisStore.from_conn_string(URL, index=index, ttl={"default_ttl": 60, "refresh_on_read": True}) as store:
        store.setup()
        store.put(ann, "food-1", {"text": "I love pizza", "kind": "food"})
        store.put(ann, "job", {"text": "I work as a plumber", "kind": "work"})
        store.put(bob, "food-1", {"text": "pizza", "kind": "food"})
        yield
        assert store.get(ann, "food-1").value == {"text": "I love pizza", "kind": "food"}
        assert store.get(bob, "job") is None
        [best] = store.search(ann, query="pizza", limit=1)
        assert (best.namespace, best.key) == (ann, "food-1")
        assert is_near(best.score, 1 - cosine_distance(embed("pizza"), embed("I love pizza")))
        assert [each.key for each in store.search(ann, filter={"kind": "work"})] == ["job"]
        assert sorted(store.list_namespaces()) == [ann, bob]
        store.put(ann, "job", {"text": "I bake bread", "kind": "work"})
        assert [each.value["text"] for each in store.search(ann, query="bread", limit=1)] == ["I bake bread"]
        store.delete(ann, "food-1")
        assert [each.key for each in store.search(ann)] == ["job"]


def redis_om_base(cls: type) -> type:
    """Return a model class to derive from. It connects through Sentinel, or to `$REDIS_OM_URL`."""
    if not SENTINELS:
        return cls

    class Base(cls):
        class Meta:
            database = redis.Sentinel(SENTINELS).master_for(MASTER, decode_responses=True)

    return Base


def redis_om_hash_model() -> Iterator[None]:
    from pydantic import EmailStr
    from redis_om import Field, HashModel, NotFoundError, SchemaDetector

    class Customer(redis_om_base(HashModel), index=True):
        first_name: str = Field(index=True)
        last_name: str = Field(index=True)
        email: EmailStr = Field(index=True)
        join_date: datetime.date
        age: int = Field(index=True, sortable=True)
        bio: Optional[str] = None  # noqa: UP045 - as in the quick-start

    def add(first_name: str, last_name: str, age: int) -> Customer:
        email = f"{first_name}.{last_name}@example.com".lower()
        return Customer(
            first_name=first_name, last_name=last_name, email=email, join_date=datetime.date(2020, 1, 2), age=age, bio="Hi"
        ).save()

    def names(*expressions: object) -> list[str]:
        return [each.first_name for each in Customer.find(*expressions).sort_by("age").all()]

    andrew = add("Andrew", "Brookins", 38)
    andrew.expire(600)
    SchemaDetector().run()
    add("Kim", "Brookins", 23)
    yield
    add("Sam", "Smith", 100)
    assert Customer.get(andrew.pk) == andrew
    assert names(Customer.last_name == "Brookins") == ["Kim", "Andrew"]
    assert names(Customer.last_name != "Brookins") == ["Sam"]
    assert names((Customer.first_name == "Kim") | (Customer.age == 100) & (Customer.last_name == "Smith")) == ["Kim", "Sam"]
    assert Customer.find(Customer.email == "andrew.brookins@example.com").first() == andrew
    andrew.update(age=20)
    assert names(Customer.age < 30) == ["Andrew", "Kim"]
    Customer.delete(andrew.pk)
    assert Customer.find().count() == len(list(Customer.all_pks())) == 2
    try:
        Customer.get(andrew.pk)
    except NotFoundError:
        return
    raise AssertionError("the deleted customer was found")


def redis_om_json_model() -> Iterator[None]:
    from redis_om import EmbeddedJsonModel, Field, JsonModel, SchemaDetector

    class Address(EmbeddedJsonModel, index=True):
        address_line_1: str
        address_line_2: Optional[str] = None  # noqa: UP045 - as in the quick-start
        city: str = Field(index=True)
        state: str = Field(index=True)

    class Member(redis_om_base(JsonModel), index=True):
        first_name: str
        join_date: datetime.date
        age: int = Field(index=True, sortable=True)
        bio: Optional[str] = Field(index=True, full_text_search=True, default="")  # noqa: UP045 - as in the quick-start
        skills: list[str] = Field(index=True)
        address: Address

    def add(name: str, age: int, city: str, bio: str, *skills: str) -> Member:
        address = Address(address_line_1="1 Main St.", city=city, state="TX")
        return Member(first_name=name, join_date=datetime.date(2020, 1, 2), age=age, bio=bio, skills=skills, address=address).save()

    def names(*expressions: object) -> list[str]:
        return [each.first_name for each in Member.find(*expressions).sort_by("-age").all()]

    SchemaDetector().run()
    andrew = add("Andrew", 38, "San Antonio", "Python developer, works at home", "python", "sql")
    add("Kim", 23, "Austin", "Rust developer", "rust", "sql")
    yield
    add("Sam", 61, "San Antonio", "Retired", "golf")
    assert Member.get(andrew.pk) == andrew
    assert names(Member.address.city == "San Antonio", Member.address.state == "TX") == ["Sam", "Andrew"]
    assert names(Member.bio % "developer") == ["Andrew", "Kim"]
    assert names(Member.skills << ["rust", "golf"]) == ["Sam", "Kim"]
    assert [each.first_name for each in Member.find().sort_by("age").page(offset=1, limit=1)] == ["Andrew"]
    assert Member.find(Member.age == 23).values("first_name", "address__city").all() == [
        {"first_name": "Kim", "address__city": "Austin"}
    ]
    andrew.update(address__city="Austin")
    assert names(Member.address.city == "Austin") == ["Andrew", "Kim"]
    Member.find(Member.age > 30).delete()
    assert names() == ["Kim"]
    # The indexes match the models, so a second run has nothing to do.
    detector = SchemaDetector()
    detector.detect_migrations()
    assert detector.migrations == []


def main() -> None:
    os.environ["REDIS_OM_URL"] = f"redis://{ADDRESSES[0]}" if SENTINELS else URL
    cases = [globals()[name]() for name in sys.argv[2].split(",")]
    for case in cases:
        next(case)
    print("stored", flush=True)
    sys.stdin.readline()
    for case in cases:
        next(case, None)


if __name__ == "__main__":
    main()
