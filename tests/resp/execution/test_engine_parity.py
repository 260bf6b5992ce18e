"""Parity of the compiled and Python engines: identical replies and resulting state."""

import random
from typing import TYPE_CHECKING, Any, Final

import pytest

from hypercache.core.dumps import crc64
from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp.commands.server.transactions import Transaction
from hypercache.resp.execution.engine import Engine
from hypercache.resp.pubsub.channels import CHANNEL
from hypercache.values.hashes import Hash
from hypercache.values.rdb import dump
from hypercache.values.sets import Set
from tests.conftest import seeds
from tests.resp.data_commands import COMMANDS
from tests.resp.exchange import EngineClient, request
from tests.store.counters import Counter

if TYPE_CHECKING:
    from collections.abc import Callable


PIPELINES_COUNT: Final = 12


def _forms(text: str) -> list[list[str]]:
    return [form.split(" ") for form in text.split("|")]


FORMS: Final = _forms(
    "ping|ping v|ping v v|get k|get k|get k|get|get k k|set k v|set k v|set k v|set k v|set k|set k v o|set k v o o|"
    "set k v u n|set k v u n o|set k v o u n|set k v u n u n|set k v o o o|set k v u|setex k n v|setex k n|psetex k n v|"
    "setnx k v|setnx k|getset k v|getset k|getdel k|getdel k k|getex k|getex k u n|getex k persist|getex k PERSIST|"
    "getex k o|getex k u|getex k u n o|mget k|mget k k k|mget|mset k v|mset k v k v|mset k v k|mset|del k|del k k k|del|"
    "unlink k k|exists k k k|exists|touch k k|touch|type k|type k k|incr k|incr k n|decr k|decr|incrby k n|incrby k|"
    "decrby k n|decrby k n n|incrbyfloat k f|incrbyfloat k n|incrbyfloat k|append k v|append k v|append k|strlen k|strlen|"
    "getrange k n n|getrange k n|substr k n n|expire k n|expire k n|expire k n c|expire k|pexpire k n|pexpire k n c c|"
    "expireat k n|pexpireat k n|pexpireat k|ttl k|pttl k|ttl|expiretime k|pexpiretime k k|persist k|persist|rename k k|"
    "copy k k|dbsize|nosuch k v|setbit k 7 1|object encoding k|multi|multi|exec|exec|exec|watch k|watch k k|"
    "msetnx k v|msetnx k v k v|msetnx k v k|msetnx k"
)

# Most of them on keys of their own type: h, s, l and z.
COLLECTION_FORMS: Final = _forms(
    "hset h m v|hset h m v|hset h m v m m m v|hset h m|hset k m v|hget h m|hget h m m|hmget h m m m|hmget h|hgetall h|"
    "hlen h|hexists h m|hdel h m|hdel h m m|hincrby h m n|hincrby h m x|hkeys h|hscan h 0|sadd s m|sadd s m m v|sadd s n n|"
    "srem s m|srem s m n|sismember s m|smembers s|scard s|scard s s|lpush l v|lpush l m m|rpush l m|rpush l v v|lpop l|"
    "lpop l|lpop l n|rpop l|lrange l n n|lrange l 0 -1|llen l|lset l 0 m|lindex l n|linsert l before m m|lrem l 1 m|"
    "zadd z n m|zadd z n m|zadd z f m|zadd z f m n m|zadd z xx n m|zincrby z n m|zincrby z f m|zrem z m|zrem z m m|"
    "zscore z m|zcard z|zrange z n n|zrange z 0 -1 withscores|zrange z 0 -1|zrank z m|llen k|hget k m|sadd k m|zadd k 1 m|"
    "get h|type x|set h v|del h|del s z l|expire h 50|expire l n|persist l|type h|type z|copy l k|strlen s|append l v|"
    "object encoding s|object encoding z|rpush l $|hset h m $|sadd s $|zadd z 1 $|"
    "hvals h|hkeys h h|hstrlen h m|hstrlen h|hmset h m v|hmset h m v m|hsetnx h m v|hsetnx h m|hsetnx h m v m v|smismember s m m|"
    "smismember s|lpushx l m|rpushx l m m|rpushx l|lpos l m|lpos l m rank n|lset l n m|lset l n $|ltrim l n n|ltrim l 0 -2|"
    "ltrim l n|linsert l after m m|linsert l BEFORE m $|linsert l beside m m|lrem l n m|lrem l -1 m|lindex l n|"
    "zadd z t f m|zadd z t t n m f m|zadd z t t n m|zadd z t f m n m|zadd z b m|zincrby z b m|zmscore z m m|zmscore z|zcount z b b|"
    "zcount z b|zrevrank z m|zrank z m withscore|zrevrange z n n|zrevrange z 0 -1 WITHSCORES|zrange z n n w|zrange z b b w w|"
    "zrange z b b byscore w w|zrange z b b byscore rev limit n n|zrange z n n limit n n|zrange z - + bylex|zrangebyscore z b b|"
    "zrangebyscore z b b w|zrangebyscore z b b limit n n w|zrevrangebyscore z b b|zrevrangebyscore z b b limit 1 2 withscores|"
    "zrevrangebyscore z +inf -inf w|zrangebyscore z b b limit n|zremrangebyscore z b b|zremrangebyrank z n n|"
    "xadd x * m v|xadd x * m v m v|xadd x * m|xadd x maxlen 3 * m v|xadd x MAXLEN ~ 5 * m v|"
    "xadd x maxlen = n * m v|xadd x maxlen ~ n * m v|"
    "xadd x nomkstream minid ~ i * m v|xadd x minid i * m v|xadd x NOMKSTREAM maxlen n i m v|xadd x minid|xadd x maxlen ~ * m v|"
    "xtrim x minid i|xtrim x minid ~ i|xtrim x maxlen ~ n|xtrim x maxlen ~|xtrim x maxlen ~ 1 limit n|"
    "config set stream-node-max-entries 2|spublish k v|publish k v|"
    "xadd x 5-* m v|xadd x i m v|xadd x nomkstream * m v|xadd k * m v|xlen x|xlen x x|xrange x - +|xrange x i i|"
    "xrange x (1 +|xrange x i + count n|"
    "xrevrange x + -|xrevrange x + i COUNT 2|xrange x - + count|xrevrange x - +|xdel x 1-1|xtrim x maxlen n|"
    "multi|multi|exec|exec|exec|exec x|watch h|watch l z|blpop l 0|publish a b|echo v|"
    "hexpire h n fields 1 m|hexpire e 100 fields 2 a b|hpexpire e 20 fields 1 a|hset e a v|hset e b v c v|"
    "hexpire e 100 fields 3 1 a c|"
    "httl e fields 2 a b|hpersist e fields 1 a|hdel e a|hincrby e 1 n|hincrbyfloat e 1 f|hsetnx e a v|hget e a|hgetall e|"
    "hmset e 1 v a $|hdel e a b c 1|pexpire e 40|type e|hlen e|object encoding e|"
    "hscan h 0 match x*|sscan s 0 match *1 count 5|hscan h 0 match|sscan s 0 x y|"
    "zremrangebyrank z 0 1|zremrangebyscore z b|zpopmin z|zpopmax z|zpopmin z n|zpopmax k|zrangebylex z - +|zcount k b b"
)
# Multi-key and random commands. Both engines use the same RNG.
SEVERAL_FORMS: Final = _forms(
    "sadd s m m m|sadd s2 m m m|sadd s3 n n n|srem s2 m|smembers s3|smembers s2|sinter s s2|sinter s s2 s3|sinter s s|"
    "sinter s s0|sinter s l|sinter s3 s3|sinter|sunion s s2|sunion s s2 s3 s0|sunion s3|sdiff s s2|sdiff s s2 s3|sdiff s3 s2|"
    "sdiff s0 s|sdiff s s s s s s s s s s|sinterstore s s s2|sinterstore s4 s3 s3|sinterstore s4 s s2|sinterstore k s s2|"
    "sunionstore s s s3|sunionstore s4 s s2|sunionstore l s0|sdiffstore s2 s2 s|sdiffstore s4 s s3|sdiffstore s4 s4 s4|"
    "smembers s4|sintercard 2 s s2|sintercard 1 s3|sintercard n s s2|sintercard 2 s s2 limit n|sintercard 2 s s2 LIMIT 1|"
    "sintercard 2 s s2 o|sintercard 3 s s2|smove s s2 m|smove s s2 m|smove s s s m|smove s s m|smove s3 s4 n|smove s l m|"
    "smove l s m|smove s0 l m|smove s s2|spop s|spop s2 n|spop s3 2|spop s4|spop s0|spop s0 n|spop s 1 2|spop l|srandmember s|"
    "srandmember s n|srandmember s3 -3|srandmember s0|srandmember s0 n|srandmember s 1 2|srandmember l|sscan s 0|"
    "sscan s2 0 count n|sscan s 0 match m|sscan s 1|sscan s 00|sscan s 0 COUNT|sscan s0 0|sscan l 0|hset h m v m v|hscan h 0|"
    "hscan h 0 count n|hscan h 0 count 5 match *|hrandfield h|hrandfield h n|hrandfield h n withvalues|hrandfield h n WITHVALUES|"
    "hrandfield h n v|hrandfield h2|hrandfield s|hincrbyfloat h m f|hincrbyfloat h m f|hincrbyfloat h m n|hincrbyfloat h m|"
    "hincrbyfloat h2 m f|hincrbyfloat l m 1|hdel h2 m m|rpush l m m m|rpush l2 m|lpush l3 $|lpop l n|rpop l n|lpop l2 n|"
    "rpop l2 2|lpop l 0|lpop l0 1|rpop l n n|lmove l l2 left right|lmove l l2 LEFT LEFT|lmove l2 l right left|"
    "lmove l l right right|lmove l l left right|lmove l0 l left left|lmove l s left left|lmove s l left left|lmove l l2 left|"
    "lmove l l2 left up|lmove l3 l left right|rpoplpush l l2|rpoplpush l l|rpoplpush l2 l|rpoplpush l0 l|rpoplpush l|"
    "lmpop 1 l left|lmpop 2 l2 l right count n|lmpop 2 l0 l LEFT COUNT 2|lmpop n l left|lmpop 2 l0 l4 left|lmpop 1 s left|"
    "lmpop 2 l left|lmpop 1 l left count|lmpop 1 l up|lmpop 1 l left count 1 1|expire l2 50|expire s2 50|expire h 50|del l|del s|"
    "set s4 v|set l2 v"
)
KEY_FORMS: Final = _forms(
    "object encoding k|object encoding l|object encoding s|object encoding s3|object encoding h|object ENCODING z|"
    "object encoding k0|object encoding|object refcount k|object refcount l|object REFCOUNT k0|object idletime k|object freq k|"
    "object idletime l|object bad k|object refcount k k|set k v|set k v|append k $|setrange k n v|setrange k n|setrange k 3 v|"
    "setbit k n 1|setbit k n 0|setbit k 9 2|setbit k 9 1|getbit k n|getbit k 9|getbit l 9|bitcount k|bitcount k n n|"
    "bitcount k 0 -1|bitcount k n n bit|bitcount k 1|bitcount l|bitpos k 0|bitpos k 1|bitpos k n|bitpos k 1 n|bitpos k0 0|"
    "bitpos l 1|bitop and k k k|bitop or k k k0|bitop XOR a k k|bitop not k k|bitop not k k k|bitop nor k k|bitop or l k0|"
    "bitop and k l|bitop and k0|bitfield k get p q|bitfield k set p q n|bitfield k incrby p q n get p q|"
    "bitfield k set p q n set p q n incrby p q n|bitfield k overflow sat incrby p q n incrby p q n overflow wrap set p q n|"
    "bitfield k OVERFLOW fail incrby p q n set p q n|bitfield k overflow up get p q|bitfield k get|bitfield k|bitfield l get p q|"
    "bitfield k set u8 0|bitfield_ro k get u8 0 get i5 #3|bitfield_ro k get p q|bitfield_ro k0 get i64 0|bitfield_ro k0|lcs k k|"
    "lcs k k|lcs k k len|lcs k k idx|lcs k l|lcs k|copy k k|copy k k replace|copy l l2 REPLACE|copy h h2 replace|copy z z2|"
    "copy s k replace|copy k k db 1|copy k0 k|rename k k|rename l l2|rename k0 k|rename s2 s|rename z z|renamenx k k|"
    "renamenx h h2|renamenx l l2|expire k 50|expire l 50|sadd s m m m|sadd s3 n n|rpush l n n n|rpush l m m|rpush l5 f f f|"
    "zadd z n m n n|hset h m v m v|sort l|sort l alpha|sort l alpha desc|sort l limit n n alpha|sort l5|sort l5 desc|"
    "sort l5 limit n n|sort s alpha|sort s3|sort s3 DESC|sort z|sort z ALPHA ASC|sort h|sort k|sort l0|sort l alpha limit 1|"
    "sort l by G|sort l by G desc alpha|sort l5 by G get G get #|sort s by G limit n n|sort s3 by G alpha|sort z by G get G|"
    "sort l get G alpha store l2|sort l5 store l5|sort_ro l by G|sort_ro l store l2|set a f|set b v|hset a1 a f b v|set 1 n|"
    "sort l by nosort|sort l get # alpha|sort l alpha store l2|sort_ro l alpha|sort_ro s3|sort_ro l5 desc|dump k|dump l|dump s|"
    "restore k 0 D replace|restore k n D REPLACE|restore k n D|restore l 0 D replace|restore k 0 D absttl|restore k 0 v replace|"
    "restore k n D absttl replace|restore z n D replace ABSTTL|restore h 0 D replace replace|restore k 0 D replace o|"
    "dump z|dump h|dump k0|dump|dbsize|dbsize 1|type l|type s|type h|type x|type k0|zadd z f m|xadd x * m v|del l2|del h2|del l|"
    "del h"
)

# Streams and consumer groups, HyperLogLogs, geo commands and less common sorted set commands.
FAMILY_FORMS: Final = _forms(
    "xgroup create x g 0|xgroup create x g i mkstream|xgroup createconsumer x g m|xgroup destroy x g|xgroup bad x|"
    "xgroup create x m $|xgroup create x g i|xgroup setid x g i|xgroup setid x g $|xgroup delconsumer x g a|"
    "xgroup delconsumer x g m|"
    "xgroup CREATE k g 0|xgroup destroy x m|xgroup createconsumer x g d|xinfo stream x|xinfo stream k|xinfo STREAM x x|"
    "xinfo consumers x g|xinfo consumers x m|xinfo consumers x|xinfo|"
    "xinfo groups x|xreadgroup group g a streams x >|xreadgroup group g d count 2 streams x >|"
    "xreadgroup group g d count 2 block 0 streams x >|xreadgroup group g d noack streams x >|"
    "xreadgroup group g a streams x 0|xreadgroup group g a count n streams x i|xread streams x i|xread count 2 streams x 0|"
    "xread count n streams x x 0 0|xread streams k 0|xread count 1 block 5 streams x i|xack x g i i|xack x g i|"
    "xpending x g|xpending x g - + 10|xclaim x g d 0 i i|xautoclaim x g a 0 - count 2|xdel x i i|xtrim x maxlen = n|"
    "xtrim x maxlen ~ n|xinfo stream x full|pfadd hll m|pfadd hll m m v|pfadd hll|pfadd k m|pfcount hll|pfcount hll hll2|pfcount k|"
    "pfmerge hll hll2|pfmerge hll2 hll hll|pfadd hll2 m v|get hll|zrangebylex z y y|zrevrangebylex z y y limit n n|zlexcount z y y|"
    "zremrangebylex z y y|zrange z y y bylex|zrange z y y bylex rev|zadd lex 0 m 0 m 0 m|zrangebylex lex y y|"
    "zrevrangebylex lex y y limit 0 3|zlexcount lex y y|zremrangebylex lex y y|zrange lex y y bylex rev|zadd z incr f m|"
    "zadd z t incr n m|zadd z t incr b m|zscan z 0|zscan lex 0 match b|zscan lex 0 count 5|zscan z n|zunion 2 z lex|"
    "zunion 3 lex s z withscores|zinter 2 z lex withscores|zinter 3 z lex s|zdiff 2 z lex|zdiff 2 lex z withscores|"
    "zunion 2 z k|zintercard 2 z lex|zintercard 2 z lex limit n|zunion 2 z lex aggregate max|zunionstore z 2 z lex|"
    "zinterstore lex 2 z lex|zdiffstore z 2 z lex|zunionstore lex 2 z s|zunion n z|zrangestore lex z n n|"
    "zrangestore lex z b b byscore|zrangestore lex y y y bylex rev limit 0 2|zmpop 1 z min|zmpop 2 k z max count n|"
    "bzmpop 0 2 lex z min|bzmpop 1 1 z max count 2|bzpopmin lex z 0|bzpopmax z 0|bzpopmax z b|geoadd geo e e m|"
    "geoadd geo e e m e e m|geoadd geo t e e m|geoadd k e e m|geopos geo m m|geohash geo m m|geodist geo m m|"
    "geodist geo m m r|geosearch geo fromlonlat e e byradius n r|geosearch geo frommember m bybox 500 e r asc withdist|"
    "geopos z m|geosearch geo fromlonlat e e byradius 5000 r asc count n withcoord withhash|"
    "geosearch geo byradius 900 km frommember m count 2 any|geosearchstore z geo fromlonlat e e byradius 9000 km|"
    "geosearchstore q geo frommember m byradius n r storedist|georadius geo e e 3000 r withdist desc|"
    "georadiusbymember geo m 2000 r count 3|georadius_ro geo e e n r|georadiusbymember_ro geo m 1 km|xadd x * m v|"
    "xadd x * m v m v|xadd x maxlen 3 * m v|xadd x i m v|xrange x - +|xlen x|zadd z n m|zadd z n m n m|zadd lex 0 m|"
    "sadd s m m|multi|exec|exec|echo v|del x|zrange z 0 -1 withscores|client id|client setname m|"
    "config get maxmemory-policy|command docs get|hello n|watch z|unwatch|discard|zrange lex 0 -1"
)
# Collections too large to be stored inline in a record.
LARGE_FORMS: Final = [
    ["rpush", "l", *["m"] * 140],
    ["hset", "h", *["m"] * 400],
    ["sadd", "s", *["m"] * 200],
    ["zadd", "z", *["0", "m"] * 200],
]

SESSION_FORMS: Final = _forms(
    "select 0|select 1|select 2|select 01|select -1|select 16|select x|select|echo|echo v v|swapdb 0 1|swapdb 2 n|"
    "discard|unwatch|multi x|hello 2|hello 3|reset|auth secret|auth wrong|"
    "client reply on|client reply off|"
    "client reply skip|client no-touch on|client no-touch off|client pause 50|client pause 50 write|client pause 0|"
    "client unpause|flushdb|flushall|echo v|acl whoami|acl list|acl cat x|lastsave|role|script exists a|"
    "command count|command count x|config set maxmemory-samples 4|config set bad 1|pubsub numpat|pubsub numsub a|client getredir|"
    "wait 0 0|wait x 0|slowlog reset|latency reset|script load return|"
    "client trackinginfo|client no-evict on|client no-evict x|memory doctor|module list"
)

ODD: Final = [
    *(
        b"*0\r\n",
        b"*-1\r\n",
        b"\r\n",
        b"ping\r\n",
        b"PING\r\n",
        b"SET a 'x y'\r\n",
        b"get a\n",
        b"  get   a \r\n",
        b"*1\r\n$0\r\n\r\n",
    ),
    b"*1\r\n$4\r\nPING\0\0",
    *(
        request(name, "a")
        for name in (b"get ", b"get\0", b" get", b"GE\x14", b"g\xe5t", b"", b"x" * 16, b"x" * 17, b"pexpiretime\0\0\0\0\0")
    ),
]
# More keys than the compiled engine looks up in one batch.
MANY: Final = [str(number) for number in range(200)]
FAULTS: Final = [
    *(b"*1\r\n$-1\r\n", b"*x\r\n", b"*01\r\n$4\r\nping\r\n", b"*1\r\n$04\r\nping\r\n", b"*1\r\n+PING\r\n", b"get 'a\r\n"),
    b"*2147483648\r\n",
]

LIMITS: Final = [
    *(b"", b" 1", b"1 "),
    *b"0 1 -1 2 -3 7 40 100 -0 +1 01 x 1.0 2147483648 9223372036854775807 -9223372036854775808 9223372036854775808".split(),
    *b"-9223372036854775809 18446744073709551617 1125899906842624 -1125899906842624 9223372036854775 9223372036854776".split(),
    *b"1800000000 1800000001 1800000000050".split(),
]
FLOATS: Final = [
    *b"0.1 -0.1 3 1e3 .5 5. . - 1.2.3 inf nan 0x1p3 100000000000000000.5 -1e-18 0.00000000000000001".split(),
    *b"-0.000000000000000001 12345678901234567890123456789012345678901".split(),
]
IDS: Final = b"- + 0-0 1-1 5 1800000000000-0 1800000000001-3 18446744073709551615-18446744073709551615 01-1 x -1-2 1--1".split()
SCORES: Final = [
    *b"-inf +inf inf INF -0 0 +1 -0.5 1e3 nan x 1703190000.1234567 1703190000.123 0.1 .5 5. . 3.0000 -7.25 1e400".split(),
    *b"1000000000000000 999999999999999 9007199254740993 123456789012345678 0.0000000000000001 0x10".split(),
]
KEYS: Final = 5 * [b"a", b"b", b"c", b"{a}d", b"", b"object", b"expires"] + [b"large"]


def _signed(body: bytes, version: int = 10) -> bytes:
    data = body + version.to_bytes(2, "little")
    return data + crc64(data).to_bytes(8, "little")


# Raw, integer and compressed strings; other types; corrupt payloads.
DUMPS: Final = [
    *(dump(b"x" * size, crc64) for size in (0, 1, 63, 64, 300, 9000)),
    *(
        _signed(b"\0" + bytes.fromhex(text))
        for text in ("c0ff", "c17fff", "c2ffffff80", "c30403a0612062", "c0", "c1ff", "05", "80000000", "")
    ),
    *(dump(value, crc64) for value in (Hash([(b"a", b"1")]), Set([b"a", b"1"]), Set([b"%d" % n for n in range(129)]))),
    *(_signed(b"\0\1a", version) for version in (6, 12, 13)),
    dump(b"damaged", crc64)[:-1] + b"?",
]

POOLS: Final[dict[str, Callable[[random.Random], bytes]]] = {
    "k": lambda rng: rng.choice(KEYS),
    "v": lambda rng: rng.choice(
        [rng.choice(LIMITS), rng.choice(FLOATS), rng.randbytes(rng.randrange(40)), b"x" * rng.choice([5000, 8190])]
    ),
    "m": lambda rng: rng.choice(
        [b"a", b"b", b"1", b"-7", b"", b"c" * 300, b"%d" % rng.randrange(200), b"x%d" % rng.randrange(200)]
    ),
    "$": lambda rng: b"x" * rng.choice([254, 255, 256, 257, 1000, 4070, 5000]),
    "n": lambda rng: rng.choice([rng.choice(LIMITS), b"%d" % rng.randrange(-60, 60)]),
    "f": lambda rng: rng.choice(FLOATS),
    "o": lambda rng: rng.choice(
        [b"nx", b"NX", b"xx", b"Xx", b"get", b"GET", b"keepttl", b"KEEPTTL", b"ex", b"bad", b"g\xe5t", b"n\x18"]
    ),
    "u": lambda rng: rng.choice([b"ex", b"EX", b"px", b"Px", b"exat", b"pxat", b"PXAT", b"ey"]),
    "t": lambda rng: rng.choice([b"nx", b"XX", b"gt", b"LT", b"ch", b"CH", b"incr"]),
    "w": lambda rng: rng.choice([b"withscores", b"WITHSCORES", b"rev", b"byscore", b"bad"]),
    "i": lambda rng: rng.choice(IDS),
    "b": lambda rng: rng.choice([b"", b"", b"("]) + rng.choice([*SCORES, b"%d" % rng.randrange(-60, 60)]),
    "p": lambda rng: rng.choice([b"%c%d" % (rng.choice(b"iu"), rng.randrange(1, 66)), b"i64", b"u63", b"u", b"i08"]),
    "q": lambda rng: rng.choice([b"#", b""]) + rng.choice([b"%d" % rng.randrange(100), b"0", b"7", b"-1", b"70000"]),
    "e": lambda rng: rng.choice(
        [b"0", b"180", b"-180", b"85.05112878", b"%.3f" % rng.uniform(-90, 90), b"%.9f" % rng.uniform(10, 20)]
    ),
    "G": lambda rng: rng.choice(
        [b"*", b"*", b"a*->a", b"a*->c", b"*->", b"a->*", b"*1->b", b"#", b"none", b"{a}*", b"c" * 300 + b"*"]
    ),
    "r": lambda rng: rng.choice([b"m", b"km", b"KM", b"ft", b"mi", b"x"]),
    "y": lambda rng: rng.choice([b"-", b"+", b"[a", b"(b", b"[c", b"[x%d" % rng.randrange(200), b"(", b"a", b"+x"]),
    "D": lambda rng: rng.choice(DUMPS),
    "c": lambda rng: rng.choice([b"nx", b"xx", b"gt", b"lt", b"GT", b"bad"]),
}


def command(rng: random.Random, others: list[list[str]] | None = None) -> list[bytes]:
    """Return a random command, mostly from `others` if given."""
    if others is not None and rng.random() < 0.8:
        words = rng.choice(LARGE_FORMS if rng.random() < 0.02 else others)
        return [words[0].encode(), *(POOLS[word](rng) if word in POOLS else word.encode() for word in words[1:])]
    if rng.random() < 0.2:
        return rng.choice(COMMANDS)
    words = rng.choice(SESSION_FORMS if rng.random() < 0.1 else FORMS)
    name = rng.choice([words[0], words[0].upper(), words[0].title()]).encode()
    return [name, *(POOLS[word](rng) if word in POOLS else word.encode() for word in words[1:])]


def left_out(words: list[bytes]) -> bool:
    """Return whether the reply is random or machine-dependent."""
    return words[0].lower() in (b"randomkey", b"scan", b"keys")


def pipeline(rng: random.Random, others: list[list[str]] | None = None) -> bytes:
    """Return a pipeline of requests, occasionally mixed with unusual or invalid input."""
    parts = []
    for _ in range(rng.choice([1, 1, 3, 20, 150])):
        words = command(rng, others)
        if not left_out(words):
            parts.append(request(*words))
        if rng.random() < 0.05:
            parts.append(rng.choice(ODD))
    if rng.random() < 0.03:
        parts.insert(rng.randrange(len(parts) + 1), rng.choice(FAULTS))
    return b"".join(parts)


def cut(rng: random.Random, data: bytes) -> list[bytes]:
    """Split the data into random chunks."""
    cuts = sorted(rng.randrange(len(data) + 1) for _ in range(rng.choice([0, 0, 1, 3, 30])))
    return [data[begin:end] for begin, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]


class PythonClient(EngineClient):
    """Client that uses only the Python engine."""

    def connect(self) -> None:
        super().connect()
        self.parser = RequestParser()
        self.engine = Engine(self.session, self.server.table, self.parser, lambda: self.on_ready())


def everything_of(client: EngineClient) -> dict[str, Any]:
    """Return the data, counters and session state after a client's commands."""
    client.engine.note()
    client.server.stats.settle()
    session, server = client.session, client.server
    stores = client.keyspace.stores
    return {
        "records": {
            name: sorted(
                (key, record.value, record.deadline) for key in list(store.keys()) if (record := store.record(key)) is not None
            )
            for name, store in stores.items()
        },
        "counts": {name: (store.hits, store.misses, store.expired, store.count) for name, store in stores.items()},
        "journals": {name: sorted(store.dirty.items()) if store.dirty is not None else None for name, store in stores.items()},
        "deleted": {name: sorted(key for key, _ in store.buried()) for name, store in stores.items()},
        "calls": {name: (entry.calls, entry.failures, entry.rejections) for name, entry in server.table.commands.items()},
        "server": (server.stats.commands_processed, server.stats.error_replies, server.stats.protocol_errors),
        "session": (session.commands, session.last_command, session.last_ms, session.closing, session.resp, session.store.name),
        "failures": list(map(repr, client.failures)),
    }


def prepared(kind: type[EngineClient], rng: random.Random) -> EngineClient:
    """Return a client of a randomly configured node."""
    client = kind(password=rng.choice([b"", b"", b"secret"]))
    journal = rng.choice(["none", "none", "alone", "replicated"])
    if journal != "none":
        client.keyspace.start_journals(lambda _: None)
    client.keyspace.alone = journal == "alone"
    store = client.session.store
    store.put(b"object", Counter(3, 1))  # type: ignore[arg-type]
    store.put(b"expires", b"12", client.now_ms + 40)
    store.put(b"large", b"x" * 300_000)
    # The engines account for tombstone memory at different times.
    if journal != "replicated" and rng.random() < 0.25:
        client.keyspace.maxmemory = client.keyspace.used_bytes() + rng.choice([-1, 3000, 30_000])
    return client


@pytest.mark.parametrize(
    "commands",
    [
        [["set", "a", "v"], ["get ", "a"], [b"get\0", "a"]],
        [["set", "a", "v", "pxat", (1 << 63) - 1], ["expiretime", "a"], ["ttl", "a"]],
        [["getrange", "large", 0, -1], ["getrange", "large", -3, -1]],
        [["set", "a", 1, "pxat", 1], ["incrby", "a", "x"], ["decrby", "a", "+1"]],
        [["mset", *MANY, *MANY], ["exists", *MANY], ["mget", *MANY, "1", "none"], ["del", *MANY, "1"]],
        [["xadd", "x", "nomkstream", "*", 1, 1], ["xadd", "x", "0-0", 1, 1], ["xadd", "x", "maxlen", 0, "*", 1, 1], ["xlen", "x"]],
        [["zrangebyscore", "z", 0, 9, "limit", 0, 1], ["zrevrangebyscore", "z", 9, 0, "withscores"], ["zrangebyscore", "z", 0]],
        [["hincrbyfloat", "h", "f", each] for each in ("7.4e-05", "-3e-09", "1.25e-00", "e-05", ".e-05", "-e-05", "1e-0x", "1e-1")],
    ],
    ids=lambda commands: " ".join(map(str, commands[1][:3])),
)
def test_edge_cases_get_the_same_replies(commands: list[list[bytes | str | int]]) -> None:
    python, compiled = (prepared(kind, random.Random(1)) for kind in (PythonClient, EngineClient))
    for words in commands:
        assert compiled.run(*words) == python.run(*words)
        assert everything_of(compiled) == everything_of(python)


def test_transaction_can_span_many_reads_and_be_inspected_meanwhile() -> None:
    answers = []
    for kind in (PythonClient, EngineClient):
        client = kind()
        said = [client.run("watch", "0"), client.run("multi")]
        said += [client.run("incr", number % 7) + b"%d" % len(client.session.transaction.queued) for number in range(300)]
        said += [client.run("lpush", "0", "wrong type"), client.run("exec"), client.run("mget", *range(8))]
        # WATCH compares against the key's state at the time of the call.
        said += [client.run("watch", "1"), client.run("set", "1", "x"), client.run("multi"), client.run("get", "1")]
        said += [client.run("exec"), client.run("multi"), client.run("exec")]
        answers.append((said, everything_of(client)))
    assert answers[0] == answers[1]
    assert answers[0][0][-3:] == [b"*-1\r\n", b"+OK\r\n", b"*0\r\n"]


@pytest.mark.parametrize("publish", ["publish news m", "publish +sdown m", "publish news"])
@pytest.mark.parametrize("subscribes", [False, True])
def test_transaction_publishes_when_it_runs(publish: str, subscribes: bool) -> None:
    answers = []
    for kind in (PythonClient, EngineClient):
        client, pushed = kind(), []
        other = Session(99, client.keyspace, client.server, client.now_ms)
        other.push = pushed.append
        client.server.channels.listen(other, (CHANNEL, b"news"))
        first = ["hello 3", "subscribe news"] if subscribes else []
        said = [client.run(*each.split()) for each in (*first, "multi", "set a 1", publish)][-3:]
        stays_compiled = type(client.session.transaction) is not Transaction
        assert (stays_compiled, pushed) == (kind is EngineClient and publish == "publish news m" and not subscribes, [])
        answers.append((said, client.run("exec"), pushed, everything_of(client)))
    assert answers[0] == answers[1]
    assert len(answers[0][2]) == (publish == "publish news m")


def exchange(python: EngineClient, compiled: EngineClient, rng: random.Random, others: list[list[str]] | None) -> None:
    """Send both engines the same requests, and compare the replies and the resulting state."""
    data = pipeline(rng, others)
    for piece in [*cut(rng, data), b""]:
        assert compiled.raw(piece) == python.raw(piece)
        assert compiled.engine.stalled == python.engine.stalled
        python.now_ms = compiled.now_ms = python.now_ms + rng.choice([0, 0, 0, 1, 30, 1000])
    assert everything_of(compiled) == everything_of(python)
    if python.session.closing:
        for client in (python, compiled):
            client.connect()


@pytest.mark.parametrize(
    "others",
    [None, COLLECTION_FORMS, SEVERAL_FORMS, KEY_FORMS, FAMILY_FORMS],
    ids=["strings", "collections", "several", "keys", "families"],
)
@pytest.mark.parametrize("seed", seeds(20, 80))
def test_both_engines_give_the_same_replies_and_state(seed: int, others: list[list[str]] | None) -> None:
    python, compiled = (prepared(kind, random.Random(seed)) for kind in (PythonClient, EngineClient))
    rng = random.Random(seed)
    for _ in range(PIPELINES_COUNT):
        exchange(python, compiled, rng, others)


@pytest.mark.medium
def test_both_engines_list_the_same_keys_for_any_pattern() -> None:
    rng = random.Random(7)
    python, compiled = (kind() for kind in (PythonClient, EngineClient))
    for client in (python, compiled):
        for number in range(400):
            client.run("set", "".join("ab-]^"[number // 5**place % 5] for place in range(number % 5)), 1, "px", 1 + number % 7)
        client.now_ms += 4
    for _ in range(400):
        pattern = "".join(rng.choice("aab--]^*?[\\") for _ in range(rng.randrange(7)))
        for words in (["keys", pattern], ["scan", rng.randrange(16384), "match", pattern, "count", rng.choice([1, 30, 500])]):
            assert compiled.run(*words) == python.run(*words), words
    cursor, found = b"0", []
    while cursor != b"0" or not found:
        _, _, cursor, _, *keys, _ = compiled.run("scan", cursor).split(b"\r\n")
        found += keys[1::2]
    assert sorted(found) == sorted(compiled.run("keys", "*").split(b"\r\n")[2::2])


def test_fallback_parser_gets_only_the_unusual_request() -> None:
    sizes: list[int] = []

    class Watched(RequestParser):
        def first(self, data: bytes) -> tuple[list[bytes] | None, int, str | None]:
            sizes.append(len(data))
            return super().first(data)

    client = EngineClient()
    client.engine = engine_for(client.session, client.server.table, Watched())
    assert client.raw(b"Ping\r\n*0\r\n" * 1000) == b"+PONG\r\n" * 1000
    assert len(sizes) == 2000
    assert max(sizes) < 10
