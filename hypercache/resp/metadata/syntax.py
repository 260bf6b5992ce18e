"""Command syntax for COMMAND DOCS, which redis-cli shows as hints.

Each line has a command and its arguments. An indented line continues the previous one.

- Types: ``&key``, ``#integer``, ``%double``, ``~pattern``, ``@unix-time``; a bare name is a string.
- Tokens: ``TOKEN`` alone, or before its argument (``EX:#seconds``).
- ``[optional]``, ``repeated...``, and ``repeated++`` if the token is repeated too.
- ``name=(one|of|these)`` and ``name={all of these}``.
"""

from __future__ import annotations

import re
from typing import Any, Final

_LINES: Final = """
acl|cat [categoryname]
acl|deluser username...
acl|dryrun username command [arg...]
acl|genpass [#bits]
acl|getuser username
acl|log [operation=(#count|RESET)]
acl|setuser username [rule...]
append &key value
auth [username] password
bgsave [SCHEDULE]
bitcount &key [index={#start #end [index_unit=(BYTE|BIT)]}]
bitfield &key [operation=(GET:encoding_offset={encoding #offset}|write={[OVERFLOW:wrap_sat_fail=(WRAP|SAT|FAIL)]
  write_operation=(SET:encoding_offset_value={encoding #offset #value}|INCRBY:encoding_offset_increment={encoding #offset
  #increment})})...]
bitfield_ro &key [GET:encoding_offset={encoding #offset}++]
bitop operation &destkey &key...
bitpos &key #bit [index={#start [end_index={#end [index_unit=(BYTE|BIT)]}]}]
blmove &source &destination wherefrom=(LEFT|RIGHT) whereto=(LEFT|RIGHT) %timeout
blmpop %timeout #numkeys &key... where=(LEFT|RIGHT) [COUNT:#count]
blpop &key... %timeout
brpop &key... %timeout
brpoplpush &source &destination %timeout
bzmpop %timeout #numkeys &key... where=(MIN|MAX) [COUNT:#count]
bzpopmax &key... %timeout
bzpopmin &key... %timeout
client|caching mode=(YES|NO)
client|kill
  filter=(ip:port|new-format=([ID:#client-id]|[TYPE:type=(NORMAL|MASTER|SLAVE|REPLICA|PUBSUB)]|[USER:username]|[ADDR:ip:port]|[LADDR:ip:port]|[SKIPME:yes/no]|[MAXAGE:#maxage])...)
client|list [TYPE:normal_master_replica_pubsub=(NORMAL|MASTER|REPLICA|PUBSUB)] [ID:id={#client-id...}]
client|no-evict enabled=(ON|OFF)
client|no-touch enabled=(ON|OFF)
client|pause #timeout [mode=(WRITE|ALL)]
client|reply on_off_skip=(ON|OFF|SKIP)
client|setinfo attr=(LIB-NAME:libname|LIB-VER:libver)
client|setname connection-name
client|tracking status=(ON|OFF) [REDIRECT:#client-id] [PREFIX:prefix++] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]
client|unblock #client-id [timeout_error=(TIMEOUT|ERROR)]
cluster|addslots #slot...
cluster|addslotsrange start-slot_end-slot={#start-slot #end-slot}...
cluster|count-failure-reports node-id
cluster|countkeysinslot #slot
cluster|delslots #slot...
cluster|delslotsrange start-slot_end-slot={#start-slot #end-slot}...
cluster|failover [options=(FORCE|TAKEOVER)]
cluster|forget node-id
cluster|getkeysinslot #slot #count
cluster|keyslot key
cluster|meet ip #port [#cluster_bus_port]
cluster|replicas node-id
cluster|replicate node-id
cluster|reset [hard_soft=(HARD|SOFT)]
cluster|set-config-epoch #config-epoch
cluster|setslot #slot subcommand=(IMPORTING:node-id|MIGRATING:node-id|NODE:node-id|STABLE)
cluster|slaves node-id
command|docs [command-name...]
command|getkeys command [arg...]
command|getkeysandflags command [arg...]
command|info [command-name...]
command|list [FILTERBY:filterby=(MODULE:module-name|ACLCAT:category|PATTERN:~pattern)]
config|get parameter={parameter}...
config|set parameter_value={parameter value}...
copy &source &destination [DB:#destination-db] [REPLACE]
debug subcommand [arg...]
decr &key
decrby &key #decrement
del &key...
dump &key
echo message
eval script #numkeys [&key...] [arg...]
eval_ro script #numkeys [&key...] [arg...]
evalsha sha1 #numkeys [&key...] [arg...]
evalsha_ro sha1 #numkeys [&key...] [arg...]
exists &key...
expire &key #seconds [condition=(NX|XX|GT|LT)]
expireat &key @unix-time-seconds [condition=(NX|XX|GT|LT)]
expiretime &key
fcall function #numkeys [&key...] [arg...]
fcall_ro function #numkeys [&key...] [arg...]
flushall [async=(ASYNC|SYNC)]
flushdb [async=(ASYNC|SYNC)]
function|delete library-name
function|flush [async=(ASYNC|SYNC)]
function|list [LIBRARYNAME:library-name-pattern] [WITHCODE]
function|load [REPLACE] function-code
function|restore serialized-value [policy=(FLUSH|APPEND|REPLACE)]
geoadd &key [condition=(NX|XX)] [change=CH] longitude_latitude_member={%longitude %latitude member}...
geodist &key member1 member2 [unit=(M|KM|FT|MI)]
geohash &key member...
geopos &key member...
georadius &key %longitude %latitude %radius unit=(M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [count={COUNT:#count [ANY]}]
  [order=(ASC|DESC)] [STORE:&key] [STOREDIST:&key]
georadius_ro &key %longitude %latitude %radius unit=(M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [count={COUNT:#count [ANY]}]
  [order=(ASC|DESC)]
georadiusbymember &key member %radius unit=(M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [count={COUNT:#count [ANY]}]
  [order=(ASC|DESC)] [STORE:&key] [STOREDIST:&key]
georadiusbymember_ro &key member %radius unit=(M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [count={COUNT:#count [ANY]}]
  [order=(ASC|DESC)]
geosearch &key from=(FROMMEMBER:member|FROMLONLAT:longitude_latitude={%longitude %latitude}) by=(circle={BYRADIUS:%radius
  unit=(M|KM|FT|MI)}|box={BYBOX:%width %height unit=(M|KM|FT|MI)}) [order=(ASC|DESC)] [count={COUNT:#count [ANY]}] [WITHCOORD]
  [WITHDIST] [WITHHASH]
geosearchstore &destination &source from=(FROMMEMBER:member|FROMLONLAT:longitude_latitude={%longitude %latitude})
  by=(circle={BYRADIUS:%radius unit=(M|KM|FT|MI)}|box={BYBOX:%width %height unit=(M|KM|FT|MI)}) [order=(ASC|DESC)]
  [count={COUNT:#count [ANY]}] [STOREDIST]
get &key
getbit &key #offset
getdel &key
getex &key [expiration=(EX:#seconds|PX:#milliseconds|EXAT:@unix-time-seconds|PXAT:@unix-time-milliseconds|PERSIST)]
getrange &key #start #end
getset &key value
hdel &key field...
hello [arguments={#protover [AUTH:username_password={username password}] [SETNAME:clientname]}]
hexists &key field
hexpire &key #seconds [condition=(NX|XX|GT|LT)] FIELDS:fields={#numfields field...}
hexpireat &key @unix-time-seconds [condition=(NX|XX|GT|LT)] FIELDS:fields={#numfields field...}
hexpiretime &key FIELDS:fields={#numfields field...}
hget &key field
hgetall &key
hgetdel &key FIELDS:fields={#numfields field...}
hgetex &key [expiration=(EX:#seconds|PX:#milliseconds|EXAT:@unix-time-seconds|PXAT:@unix-time-milliseconds|PERSIST)]
  FIELDS:fields={#numfields field...}
hincrby &key field #increment
hincrbyfloat &key field %increment
hkeys &key
hlen &key
hmget &key field...
hmset &key field_value={field value}...
hpersist &key FIELDS:fields={#numfields field...}
hpexpire &key #milliseconds [condition=(NX|XX|GT|LT)] FIELDS:fields={#numfields field...}
hpexpireat &key @unix-time-milliseconds [condition=(NX|XX|GT|LT)] FIELDS:fields={#numfields field...}
hpexpiretime &key FIELDS:fields={#numfields field...}
hpttl &key FIELDS:fields={#numfields field...}
hrandfield &key [options={#count [WITHVALUES]}]
hscan &key #cursor [MATCH:~pattern] [COUNT:#count] [NOVALUES]
hset &key field_value={field value}...
hsetex &key [condition=(FNX|FXX)]
  [expiration=(EX:#seconds|PX:#milliseconds|EXAT:@unix-time-seconds|PXAT:@unix-time-milliseconds|KEEPTTL)]
  FIELDS:fields={#numfields data={field value}...}
hsetnx &key field value
hstrlen &key field
httl &key FIELDS:fields={#numfields field...}
hvals &key
incr &key
incrby &key #increment
incrbyfloat &key %increment
info [section...]
keys ~pattern
latency|histogram [command...]
latency|history event
latency|reset [event...]
lcs &key1 &key2 [LEN] [IDX] [MINMATCHLEN:#len] [WITHMATCHLEN]
lindex &key #index
linsert &key where=(BEFORE|AFTER) pivot element
llen &key
lmove &source &destination wherefrom=(LEFT|RIGHT) whereto=(LEFT|RIGHT)
lmpop #numkeys &key... where=(LEFT|RIGHT) [COUNT:#count]
lpop &key [#count]
lpos &key element [RANK:#rank] [COUNT:#num-matches] [MAXLEN:#len]
lolwut [VERSION:#version]
lpush &key element...
lpushx &key element...
lrange &key #start #stop
lrem &key #count element
lset &key #index element
ltrim &key #start #stop
memory|usage &key [SAMPLES:#count]
mget &key...
migrate host #port key_or_empty_string=(&key|"") #destination-db #timeout [COPY] [REPLACE]
  [authentication=([AUTH:password]|[AUTH2:username_password={username password}])] [KEYS:&key...]
module|load path [arg...]
module|loadex path [CONFIG:configs={name value}++] [ARGS:args={arg}...]
module|unload name
move &key #db
mset key_value={&key value}...
msetnx key_value={&key value}...
object|encoding &key
object|freq &key
object|idletime &key
object|refcount &key
persist &key
pexpire &key #milliseconds [condition=(NX|XX|GT|LT)]
pexpireat &key @unix-time-milliseconds [condition=(NX|XX|GT|LT)]
pexpiretime &key
pfadd &key [element...]
pfcount &key...
pfdebug subcommand &key
pfmerge &destkey &sourcekey...
ping [message]
psetex &key #milliseconds value
psubscribe pattern={~pattern}...
pttl &key
publish channel message
pubsub|channels [~pattern]
pubsub|numsub [channel...]
pubsub|shardchannels [~pattern]
pubsub|shardnumsub [shardchannel...]
punsubscribe [~pattern...]
rename &key &newkey
renamenx &key &newkey
restore &key #ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME:#seconds] [FREQ:#frequency]
rpop &key [#count]
rpoplpush &source &destination
rpush &key element...
rpushx &key element...
sadd &key member...
scan #cursor [MATCH:~pattern] [COUNT:#count] [TYPE:type]
scard &key
script|debug mode=(YES|SYNC|NO)
script|exists sha1...
script|flush [async=(ASYNC|SYNC)]
script|load script
sdiff &key...
sdiffstore &destination &key...
select #index
set &key value [condition=(NX|XX)] [GET]
  [expiration=(EX:#seconds|PX:#milliseconds|EXAT:@unix-time-seconds|PXAT:@unix-time-milliseconds|KEEPTTL)]
setbit &key #offset #value
setex &key #seconds value
setnx &key value
setrange &key #offset value
shutdown [nosave_save=(NOSAVE|SAVE)] [NOW] [FORCE] [ABORT]
sinter &key...
sintercard #numkeys &key... [LIMIT:#limit]
sinterstore &destination &key...
sismember &key member
slowlog|get [#count]
smembers &key
smismember &key member...
smove &source &destination member
sort &key [BY:~pattern] [LIMIT:offset_count={#offset #count}] [GET:~pattern++] [order=(ASC|DESC)] [sorting=ALPHA]
  [STORE:&destination]
sort_ro &key [BY:~pattern] [LIMIT:offset_count={#offset #count}] [GET:~pattern++] [order=(ASC|DESC)] [sorting=ALPHA]
spop &key [#count]
spublish shardchannel message
srandmember &key [#count]
srem &key member...
sscan &key #cursor [MATCH:~pattern] [COUNT:#count]
ssubscribe shardchannel...
strlen &key
subscribe channel...
substr &key #start #end
sunion &key...
sunionstore &destination &key...
sunsubscribe [shardchannel...]
swapdb #index1 #index2
touch &key...
ttl &key
type &key
unlink &key...
unsubscribe [channel...]
wait #numreplicas #timeout
watch &key...
xack &key group id...
xadd &key [NOMKSTREAM] [trim={strategy=(MAXLEN|MINID) [operator=(equal==|approximately=~)] threshold [LIMIT:#count]}]
  id_or_auto=(auto_id=*|id) field_value={field value}...
xautoclaim &key group consumer min-idle-time start [COUNT:#count] [JUSTID]
xclaim &key group consumer min-idle-time id... [IDLE:#ms] [TIME:@unix-time-milliseconds] [RETRYCOUNT:#count] [FORCE] [JUSTID]
  [LASTID:id]
xdel &key id...
xgroup|create &key groupname id=(id|new_id=$) [MKSTREAM] [ENTRIESREAD:#entries_read]
xgroup|createconsumer &key groupname consumername
xgroup|delconsumer &key groupname consumername
xgroup|destroy &key groupname
xgroup|setid &key groupname id=(id|new_id=$) [ENTRIESREAD:#entries_read]
xinfo|consumers &key groupname
xinfo|groups &key
xinfo|stream &key [FULL:full={[COUNT:#count]}]
xlen &key
xpending &key group [filters={[IDLE:#min-idle-time] start end #count [consumer]}]
xrange &key start end [COUNT:#count]
xread [COUNT:#count] [BLOCK:#milliseconds] STREAMS:streams={&key... id...}
xreadgroup GROUP:group_consumer={group consumer} [COUNT:#count] [BLOCK:#milliseconds] [NOACK] STREAMS:streams={&key... id...}
xrevrange &key end start [COUNT:#count]
xsetid &key last-id [ENTRIESADDED:#entries_added] [MAXDELETEDID:max_deleted_entry_id]
xtrim &key trim={strategy=(MAXLEN|MINID) [operator=(equal==|approximately=~)] threshold [LIMIT:#count]}
zadd &key [condition=(NX|XX)] [comparison=(GT|LT)] [change=CH] [increment=INCR] score_member={%score member}...
zcard &key
zcount &key %min %max
zdiff #numkeys &key... [WITHSCORES]
zdiffstore &destination #numkeys &key...
zincrby &key #increment member
zinter #numkeys &key... [WEIGHTS:#weight...] [AGGREGATE:aggregate=(SUM|MIN|MAX)] [WITHSCORES]
zintercard #numkeys &key... [LIMIT:#limit]
zinterstore &destination #numkeys &key... [WEIGHTS:#weight...] [AGGREGATE:aggregate=(SUM|MIN|MAX)]
zlexcount &key min max
zmpop #numkeys &key... where=(MIN|MAX) [COUNT:#count]
zmscore &key member...
zpopmax &key [#count]
zpopmin &key [#count]
zrandmember &key [options={#count [WITHSCORES]}]
zrange &key start stop [sortby=(BYSCORE|BYLEX)] [REV] [LIMIT:offset_count={#offset #count}] [WITHSCORES]
zrangebylex &key min max [LIMIT:offset_count={#offset #count}]
zrangebyscore &key %min %max [WITHSCORES] [LIMIT:offset_count={#offset #count}]
zrangestore &dst &src min max [sortby=(BYSCORE|BYLEX)] [REV] [LIMIT:offset_count={#offset #count}]
zrank &key member [WITHSCORE]
zrem &key member...
zremrangebylex &key min max
zremrangebyrank &key #start #stop
zremrangebyscore &key %min %max
zrevrange &key #start #stop [WITHSCORES]
zrevrangebylex &key max min [LIMIT:offset_count={#offset #count}]
zrevrangebyscore &key %max %min [WITHSCORES] [LIMIT:offset_count={#offset #count}]
zrevrank &key member [WITHSCORE]
zscan &key #cursor [MATCH:~pattern] [COUNT:#count]
zscore &key member
zunion #numkeys &key... [WEIGHTS:#weight...] [AGGREGATE:aggregate=(SUM|MIN|MAX)] [WITHSCORES]
zunionstore &destination #numkeys &key... [WEIGHTS:#weight...] [AGGREGATE:aggregate=(SUM|MIN|MAX)]
"""

_KINDS: Final = {"&": "key", "#": "integer", "%": "double", "~": "pattern", "@": "unix-time"}
_TOKEN: Final = re.compile(r"([^a-z\[\]({:|\s]+):")
_NAMED: Final = re.compile(r"([^\s=|(){}\[\]]+)=")
_WORD: Final = re.compile(r"(?:[^\s|(){}\[\].+]|\.(?!\.)|\+(?!\+))+")

SYNTAX: Final = dict(line.split(" ", 1) for line in _LINES.replace("\n  ", " ").strip().splitlines())
"""Syntax by command name or ``container|subcommand``."""


class _Parser:
    """Parser for the syntax of one command."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._pos = 0
        self._keys = 0

    def arguments(self, end: str = "") -> list[dict[str, Any]]:
        """Parse arguments up to the delimiter ``end``."""
        found = []
        while self._pos < len(self._text) and self._text[self._pos] != end:
            if self._text[self._pos] in " |":
                self._pos += 1
            else:
                found.append(self._argument())
        self._pos += 1
        return found

    def _argument(self) -> dict[str, Any]:
        if self._text[self._pos] == "[":
            self._pos += 1
            (found,) = self.arguments("]")
            found["flags"] = ["optional", *found.get("flags", ())]
            return found
        token = self._take(_TOKEN)
        found = self._value(token)
        for sign, flags in (("...", ["multiple"]), ("++", ["multiple", "multiple_token"])):
            if self._text.startswith(sign, self._pos):
                self._pos += len(sign)
                found["flags"] = flags
        return found

    def _value(self, token: str) -> dict[str, Any]:
        name = self._take(_NAMED)
        opening = self._text[self._pos]
        if name and opening in "({":
            self._pos += 1
            kind, end = ("oneof", ")") if opening == "(" else ("block", "}")
            return {"name": name, "type": kind, **({"token": token} if token else {}), "arguments": self.arguments(end)}
        word = _WORD.match(self._text, self._pos)
        assert word is not None, self._text[self._pos :]
        self._pos = word.end()
        text = word[0]
        if text == '""':
            return {"name": "empty_string", "type": "pure-token", "token": ""}
        if name or (not token and text.upper() == text and text[0] not in _KINDS):
            return {"name": name or text.lower(), "type": "pure-token", "token": text}
        kind = _KINDS.get(text[0], "string")
        found: dict[str, Any] = {
            "name": text if kind == "string" else text[1:],
            "type": kind,
            **({"token": token} if token else {}),
        }
        if kind == "key":
            found["key_spec_index"] = self._keys
            self._keys += 1
        return found

    def _take(self, pattern: re.Pattern[str]) -> str:
        match = pattern.match(self._text, self._pos)
        if match is None:
            return ""
        self._pos = match.end()
        return match[1]


def arguments_of(name: str) -> list[dict[str, Any]]:
    """Return a command's arguments in the format of COMMAND DOCS; empty if its syntax is unknown."""
    return _Parser(SYNTAX.get(name, "")).arguments()
