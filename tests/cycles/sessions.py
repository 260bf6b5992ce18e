"""Requests for the commands that `tests.resp.data_commands` and `tests.resp.families` do not cover.

The requests of a session run in order on one connection. ``@name`` stands for the last string that this command has returned, or
for a value that the test provides.
"""

import hashlib
import shlex
from typing import Final

_SHA: Final = hashlib.sha1(b"return ARGV[1]").hexdigest()
_LIBRARY: Final = (
    "#!lua name=lib\nredis.register_function{function_name='f', callback=function(k, a) return a[1] end, flags={'no-writes'}}"
)
_DOCUMENT: Final = """'{"n":1,"s":"text","t":true,"a":[1,[2],{"n":3}],"o":{"n":2}}'"""

SESSIONS: Final = {
    "connection": """
        ping x; echo x; auth default x; hello 3 setname x; select 1; readonly; readwrite; asking; reset; hypercache.trace off
        client id; client setname x; client getname; client setinfo lib-name x; client capa redirect; client info; client list
        client kill id 9999; client pause 1 write; client unpause; client reply on; client no-evict on; client no-touch on
        client import-source off; client tracking on optin; client caching yes; get K; set K v; client getredir; client trackinginfo
        client unblock 9999; monitor; quit
    """,
    "replication": """
        replconf listening-port 1; replconf unknown 1; replicaof no one; slaveof no one; psync ? x
        replconf rdb-filter-only ''; sync
    """,
    "users": """
        acl setuser u on >secret ~K +get; acl getuser u; acl list; acl users; acl whoami; acl cat read; acl genpass
        acl dryrun u set K v; auth u wrong; auth u secret; get K; get L; set K v; auth default x; acl log; acl load; acl save
        acl deluser u
    """,
    "server": """
        slowlog get; slowlog len; slowlog reset; commandlog get 1 slow; commandlog len slow; commandlog reset slow; role; lolwut
        module list; module load x; module loadex x; module unload x; latency latest; latency history command; latency graph command
        latency reset; latency doctor; latency histogram set; hotkeys start metrics 1 cpu; set K v; hotkeys stop; hotkeys get
        hotkeys reset; memory usage K; memory stats; memory doctor; memory malloc-stats; memory purge; info everything; time
        config get maxmemory; config set slowlog-max-len 9; hypercache.config list; hypercache.config reset slowlog-max-len
        config resetstat; config rewrite; command count; command info get; command docs get; command list filterby pattern get*
        command getkeys get K; command getkeysandflags get K; save; bgsave; bgrewriteaof; lastsave; shutdown x
    """,
    "keys": """
        set K v; keys *; scan 0; dbsize; randomkey; dump K; restore L 0 @dump; hypercache.restoreparts {K}x 0 @dump 1 {K}part
        hypercache.dumpslots 0 16; hypercache.tag add K t; hypercache.tag list K; hypercache.tag invalidate t; delifeq L v
        hypercache.fetch M 1000; hypercache.fetch M 1000 block 10; hypercache.release M 1; wait 1 10; waitaof 0 1 10; swapdb 0 1
        pfadd H a; pfdebug encoding H; rpush Q a; brpop Q 0.01; brpop Q 0.01; zadd Z 1 a; bzpopmax Z 0.01; bzpopmax Z 0.01
        xread block 10 streams X $; watch K; unwatch; watch K; multi; set K v; lpush K v; exec; multi; set K; exec; multi; discard
        hypercache.snapshot open; hypercache.snapshot read; hypercache.snapshot store; hypercache.snapshot close
        rpush {R} a b c; lmovem {R} {R}2 left right count 2 bulk
    """,
    "blocking": """
        rpush {Q} a b c d; blpop {Q} 0.01; blmove {Q} {Q}2 left right 0.01; brpoplpush {Q} {Q}2 0.01; blmpop 0.01 1 {Q} left
        blpop {Q} 0.01; blmove {Q} {Q}2 left right 0.01; zadd Z 1 a 2 b; bzpopmin Z 0.01; bzmpop 0.01 1 Z min; bzmpop 0.01 1 Z min
        xgroup create X g $ mkstream; xreadgroup group g c block 10 streams X >
    """,
    "scripts": f"""
        script load 'return ARGV[1]'; script exists {_SHA}; script show {_SHA}; evalsha {_SHA} 0 x; evalsha_ro {_SHA} 0 x
        eval 'return redis.call("set", KEYS[1], cjson.encode(ARGV))' 1 K x; eval_ro 'return redis.call("get", KEYS[1])' 1 K
        eval 'return redis.call("lpush", KEYS[1], ARGV[1])' 1 K x; eval 'return redis.pcall("incr", KEYS[1])' 1 K
        eval 'error(ARGV[1])' 0 x; eval 'return cjson.decode(ARGV[1])' 0 x; evalsha {"0" * 40} 0; script kill; script debug no
        script flush; function load @library; fcall f 0 x; fcall_ro f 1 K x; function list withcode; function stats; function kill
        function dump; function restore @function replace; function delete lib; function flush
    """,
    "publish and subscribe": """
        hello 3; subscribe c; psubscribe c*; ssubscribe c; publish c x; spublish c x; pubsub channels; pubsub shardchannels
        pubsub numsub c; pubsub shardnumsub c; pubsub numpat; unsubscribe c; punsubscribe c*; sunsubscribe c
    """,
    "cluster": """
        cluster slots; cluster shards; cluster nodes; cluster info; cluster myshardid; cluster links; cluster myid
        cluster replicas @cluster; cluster slaves x; cluster count-failure-reports x; cluster keyslot K; cluster countkeysinslot 1
        cluster getkeysinslot 1 1; cluster addslots 1; cluster addslotsrange 1 2; cluster bumpepoch; cluster delslots 1
        cluster delslotsrange 1 2; cluster failover; cluster flushslots; cluster forget x; cluster meet x 1; cluster replicate x
        cluster reset; cluster saveconfig; cluster set-config-epoch 1; cluster setslot 1 stable; sentinel masters; sentinel myid
        sentinel get-master-addr-by-name default; sentinel master default; sentinel replicas default; sentinel slaves default
        sentinel sentinels default; sentinel ckquorum default; sentinel failover missing
    """,
    "administration": """
        hypercache.store create s; hypercache.store set s sharding off; hypercache.store map 1 s; hypercache.store list
        hypercache.store set s maxmemory 1mb ttl 5; hypercache.store set 0 ttl 0
        hypercache.store info s; hypercache.store unmap 1; hypercache.store recover s accept-loss
        hypercache.metadata set s search n v; hypercache.metadata list; hypercache.metadata del s search n; hypercache.store drop s
        hypercache.cluster info; hypercache.cluster myid; hypercache.cluster nodes; hypercache.cluster slots
        hypercache.node list; hypercache.node continuity; hypercache.node raise-feature-level; hypercache.node transfer 99
        hypercache.node weight 99 1; hypercache.node drain 99; hypercache.node remove 99; hypercache.node recover dry-run
        hypercache.remote add dr 127.0.0.1:1; hypercache.remote status; hypercache.remote promote dr
        hypercache.remote promote dr force; hypercache.remote resume dr; hypercache.remote remove dr
        hypercache.script abort; hypercache.remote count dr; hypercache.import record {}; hypercache.import forget
    """,
    "between nodes": f"""
        hypercache.users x; hypercache.lastids K; hypercache.busy x s; hypercache.script text {_SHA}
        hypercache.script load 'return 1'; hypercache.script flush; hypercache.script kill script
        hypercache.as u '+@all ~*' 1 K get K; hypercache.batch x x; hypercache.marks K; hypercache.await list K
        hypercache.dryrun 1 K 0 2 del K; hypercache.putback K -x blpop K 0
        hypercache.handle K K 0 plugin message caller x
        hypercache.setversion V '{{"stamp":1}}' v; hypercache.expireversion V '{{"stamp":2}}'
        hypercache.delversion V '{{"stamp":3}}'
        hypercache.enqueue list K 1; hypercache.continuity; hypercache.report; hypercache.copied 0
        hypercache.durable 0; hypercache.fsync; hypercache.received 1 1; hypercache.copied 0 1 10
    """,
    "JSON": f"""
        json.set J $ {_DOCUMENT}; json.set J $.n 2; json.set J $..n 2 xx; json.set J $.f [1] fpha fp32; json.get J
        json.get J $.n ..n; json.get J indent x $; json.get J '$.a[?(@.n == $.n || $.n < $..n || !@[0])]'
        json.get J '$[?(@ =~ "^(t|x)e+[a-z]")]'; json.get J '$[?(@ =~ "(")]'; json.mget J missing $.n; json.mset J $.n 1 J $.o.n 1
        json.merge J $ '{{"o":{{"m":1}}}}'; json.type J $.*; json.resp J; json.debug memory J; json.numincrby J $..n 1
        json.nummultby J $.n 2; json.numpowby J $.n 2; json.numpowby J $.n 99; json.toggle J $.t; json.strappend J $.s '"x"'
        json.strlen J $.s; json.arrappend J $.a 1; json.arrinsert J $.a 0 1; json.arrindex J $.a 1; json.arrlen J $.a
        json.arrpop J $.a; json.arrtrim J $.a 0 1; json.objkeys J; json.objlen J; json.clear J $.a; json.forget J $.f
        json.del J $..m; dump J; restore J 0 @dump replace
    """,
    "filters": """
        bf.reserve B 0.01 2 nonscaling; bf.add B a; bf.madd B b c d; bf.insert B2 capacity 1 items a b; bf.exists B a
        bf.mexists B a b; bf.card B; bf.info B; bf.debug B; bf.scandump B 0; bf.loadchunk B 2 x; cf.reserve C 4 expansion 0
        cf.add C a; cf.addnx C b; cf.insert C items a b c d e; cf.insertnx C2 capacity 4 items a b c d e f; cf.exists C a
        cf.mexists C a b; cf.count C a; cf.del C a; cf.compact C2; cf.info C; cf.debug C; cf.scandump C 0; cf.loadchunk C 2 x
    """,
    "search": f"""
        hset h:1 t 'some text' g a n 1 v aaaabbbb; json.set j:1 $ {_DOCUMENT}
        ft.create i prefix 1 h: schema t text g tag n numeric sortable v vector flat 6 type float32 dim 2 distance_metric l2
        ft.create j on json prefix 1 j: schema $.s as s text '$.a[?(@.n > 1)].n' as n numeric $..n as m numeric
        hset h:2 t other g b n 2 v ccccdddd; hset h:3 n x; json.set j:2 $ {_DOCUMENT}; json.set j:2 $.s 1; ft.info i; ft._list
        ft.search i '(some | oth*) -@g:{{c}} @n:[0 5]' sortby n limit 0 5; ft.search j '@n:[3 3]' return 1 $..n
        ft.search i '*=>[KNN 2 @v $q]' params 2 q aaaabbbb dialect 2; ft.search i '(('; ft.search i @missing:x dialect 2
        ft.aggregate i * load * apply upper(@g) as u groupby 1 @u reduce tolist 1 @n reduce sum 1 @n sortby 1 @u
        ft.aggregate j * load 1 $.s filter @n; ft.aggregate i * apply (; ft.aggregate i * withcursor count 1; ft.cursor read i 1
        ft.dropindex j; ft.dropindex i dd
    """,
    "unsupported search commands": """
        ft.add; ft.aliasadd; ft.aliasdel; ft.aliaslist; ft.aliasupdate; ft.alter; ft.config; ft.del
        ft.dictadd; ft.dictdel; ft.dictdump; ft.drop; ft.explain; ft.explaincli; ft.get; ft.hybrid; ft.mget; ft.profile
        ft.spellcheck; ft.sugadd; ft.sugdel; ft.sugget; ft.suglen; ft.synadd; ft.syndump; ft.synupdate; ft.tagvals
    """,
    "example plug-ins": """
        set K v; echo.reverse K; bounded.add N 1 1; bounded.add N 1 1; bounded.get N; hset h:1 f v; lookup.create f h:; hset h:2 f v
        lookup.find f v; lookup.drop f; bounded.take N 1 0.01; bounded.take N 1 0.01; presence.isonline ada
    """,
    "faulty plug-in": """
        t.fault K raise; t.fault K exit; t.fault K refuse; t.fault K thread-exit; t.fault K thread-refuse; t.fault K failed
        t.fault K yield; t.fault K write; t.fault K reply; t.fault K spin; t.upper K; t.keycall K set K v; t.call - incr K
        t.keys K; t.keys K call; t.keys K exit; t.drop K
    """,
    "migrate": """
        set K v; migrate 127.0.0.1 @port K 0 5000 copy replace; migrate 127.0.0.1 @port K 0 5000
        migrate 127.0.0.1 @port missing 0 5000; migrate 127.0.0.1 @port K 0 5000 auth2 nobody x
    """,
    "self-test": "pfselftest",
}

STOPPING: Final = {"hypercache.node|leave"}
"""These have no case, because they end the process."""

PLACEHOLDERS: Final = {b"@library": _LIBRARY.encode()}


def requests_of(session: str) -> list[list[bytes]]:
    """Return the requests of one of the `SESSIONS`."""
    lines = [each for line in SESSIONS[session].strip().splitlines() for each in line.split(";")]
    return [[word.encode() for word in shlex.split(line)] for line in lines]
