# Keyspace notifications of compiled commands. The Python commands define the events and their order.
#
# The commands themselves know nothing of events. If an event of a command may have a subscriber, the engine compares the command's
# keys before and after it, and publishes what the command's rule says for each key that has changed. A write without a rule runs in
# Python while its events may have a subscriber. So does a command that finds an expired key, or publishes `keymiss`.

cdef enum:
    # The bits of `Table.event_classes`, in the order of `EVENT_CLASSES`.
    GENERIC_EVENTS = 1 << 0
    LIST_EVENTS = 1 << 2
    EXPIRED_EVENTS = 1 << 6
    EVICTED_EVENTS = 1 << 7
    STREAM_EVENTS = 1 << 8
    NEW_KEY_EVENTS = 1 << 10
    KEYSPACE_CHANNELS = 1 << 11
    KEYEVENT_CHANNELS = 1 << 12
    KEY_MISS_EVENTS = 1 << 13
    REMOVAL_EVENTS = EXPIRED_EVENTS | EVICTED_EVENTS
    WRITE_EVENTS = (KEYSPACE_CHANNELS - 1) & ~REMOVAL_EVENTS
    # The keys of a command whose states fit on the stack.
    KEY_STATES_COUNT = 16

cdef enum EventOrder:
    # The rule's event for each changed key, and `del` after it if the key is gone.
    MODIFIES
    # Likewise, but only `del` for a key that is gone.
    REPLACES
    # The rule's first event for the first key, and its second event for the second key. For lists, the second key is first.
    MOVES
    # `new` for the second key, the rule's first event for the first key, and its second event for the second key.
    RENAMES
    # No event, unless it creates a consumer.
    CONSUMES

cdef struct KeyState:
    int index
    bint exists
    uint64_t clock, origin

# As in `hypercache.resp.pubsub.keyspace_events`.
cdef str EVENT_CLASSES = "g$lshzxetdnKEm"

# The event class, the order, the events and the commands. Without events, a command's event is its name, or `event_of` chooses it.
cdef tuple EVENT_RULES = (
    ("$", REPLACES, "set", "set setex psetex setnx getset mset msetnx bitop"),
    ("$", REPLACES, "incrby", "incr decr incrby decrby"),
    ("$", REPLACES, "setbit", "setbit bitfield"),
    ("$", REPLACES, "pfadd", "pfadd pfmerge"),
    ("$", REPLACES, "", "incrbyfloat append setrange"),
    ("g", REPLACES, "expire", "expire pexpire expireat pexpireat getex"),
    ("g", REPLACES, "", "del unlink getdel delifeq delex persist restore"),
    ("g", REPLACES, "copy_to", "copy"),
    ("g", RENAMES, "rename_from rename_to", "rename renamenx"),
    ("h", MODIFIES, "hset", "hset hmset hsetnx"),
    ("h", MODIFIES, "", "hdel hincrby hincrbyfloat hpersist"),
    ("h", MODIFIES, "hexpire", "hexpire hpexpire hexpireat hpexpireat"),
    ("h", MODIFIES, "hdel", "hgetdel"),
    ("s", MODIFIES, "", "sadd srem spop"),
    ("s", REPLACES, "", "sinterstore sunionstore sdiffstore"),
    ("s", MOVES, "srem sadd", "smove"),
    ("l", MODIFIES, "lpush", "lpush lpushx"),
    ("l", MODIFIES, "rpush", "rpush rpushx"),
    ("l", MODIFIES, "lpop", "lpop blpop"),
    ("l", MODIFIES, "rpop", "rpop brpop"),
    ("l", MODIFIES, "", "lset linsert lrem ltrim lmpop blmpop"),
    ("l", MOVES, "rpop lpush", "rpoplpush brpoplpush lmove blmove"),
    ("l", REPLACES, "sortstore", "sort"),
    ("z", MODIFIES, "zadd", "zadd geoadd"),
    ("z", MODIFIES, "zincr", "zincrby"),
    ("z", MODIFIES, "zpopmin", "zpopmin bzpopmin"),
    ("z", MODIFIES, "zpopmax", "zpopmax bzpopmax"),
    ("z", MODIFIES, "", "zrem zremrangebyscore zremrangebyrank zremrangebylex zmpop bzmpop"),
    ("z", REPLACES, "", "zunionstore zinterstore zdiffstore zrangestore geosearchstore"),
    ("z", REPLACES, "georadiusstore", "georadius georadiusbymember"),
    ("t", MODIFIES, "", "xadd xtrim xdel"),
    ("t", MODIFIES, "", "xgroup|create xgroup|setid xgroup|destroy xgroup|createconsumer xgroup|delconsumer"),
    ("t", CONSUMES, "", "xreadgroup xclaim xautoclaim xack"),
    # Their options decide whether they set a deadline.
    ("h", MODIFIES, "hset", "hsetex"),
    ("h", MODIFIES, "hexpire", "hgetex"),
)


@cython.final
cdef class EventRule:
    """The events that a command publishes for the keys that it changes."""

    cdef int event_class
    cdef EventOrder order
    cdef bytes first, last


cdef EventRule event_rule_of(str name):
    """Return the rule of a command, or None if it has none."""
    cdef EventRule rule = EventRule()
    for letter, order, events, names in EVENT_RULES:
        if name in names.split():
            rule.event_class, rule.order = 1 << EVENT_CLASSES.index(letter), order
            words = (events or name.replace("|", "-")).encode().split()
            rule.first, rule.last = words[0], words[len(words) - 1]
            return rule
    return None


cdef inline int subscribed_events(Engine engine) except -1:
    """Return the enabled event classes of the selected store, or 0 if no client on any node can receive an event."""
    return engine.table.event_classes if engine.table.event_classes and engine.core.fan_out.key_event_names else 0


cdef bint dispatch_with_events(Engine engine, Request* request, OutputBuffer* out) except -1:
    """Run a command as `Engine.dispatch` does, and publish its events."""
    cdef SharedState core = engine.core
    cdef int op = request.op, classes = subscribed_events(engine)
    cdef EventRule rule
    cdef KeyRange keys
    cdef KeyState[KEY_STATES_COUNT] few
    cdef KeyState* states = few
    if classes & KEY_MISS_EVENTS and may_miss(engine, request):
        return False
    if not (classes & WRITE_EVENTS and core.writes[op]):
        return dispatch_with_ttl(engine, request, out)
    rule = core.event_rules[op]
    if rule is None:
        return False
    if not classes & (rule.event_class | GENERIC_EVENTS | NEW_KEY_EVENTS):
        return dispatch_with_ttl(engine, request, out)
    # An eviction must not pass for a change by the command.
    if not core.minimum[op] <= request.count <= core.maximum[op] or (core.grows[op] and not engine.ensure_memory()):
        return False
    keys = possible_keys(core, request)
    if keys.last - keys.first >= KEY_STATES_COUNT:
        states = <KeyState*>malloc(request.count * sizeof(KeyState))
        if states == NULL:
            raise MemoryError
    engine.has_memory = True
    try:
        return dispatch_and_compare(engine, request, rule, states, out)
    finally:
        engine.has_memory = False
        if states != few:
            free(states)


cdef bint may_miss(Engine engine, Request* request) except -1:
    """Return whether a command may publish `keymiss`."""
    cdef Argument* a = &engine.reader.arguments[request.first]
    cdef KeyRange keys = possible_keys(engine.core, request)
    cdef KeyLookup found
    if engine.core.reaches_keys[request.op]:
        return True
    if keys.first > keys.last or not needs_of(engine.core, request, a):
        return False
    if engine.core.grows[request.op] and must_evict(engine):
        return True
    while keys.first <= keys.last:
        find_argument(engine, request, a, keys.first, &found)
        if found.record == NULL or engine.table.has_expired(found.record):
            return True
        keys.first += keys.step
    return False


cdef bint dispatch_and_compare(Engine engine, Request* request, EventRule rule, KeyState* states, OutputBuffer* out) except -1:
    """Note the states of a command's keys, run it, and publish the events of the keys that it has changed."""
    cdef Table table = engine.table
    cdef Argument* a = &engine.reader.arguments[request.first]
    cdef KeyRange keys = possible_keys(engine.core, request)
    cdef KeyLookup found
    cdef int count = 0, step, i
    cdef Py_ssize_t length = 0
    cdef set published = None
    if rule.order == CONSUMES:
        return not (table.event_classes & STREAM_EVENTS and may_add_consumer(engine, request, a)) and (
            dispatch_with_ttl(engine, request, out)
        )
    if rule.order == MOVES and is_same(&a[1], &a[2]):
        return False
    if request.op == BITFIELD and may_fail_on_overflow(request, a):
        return False
    while keys.first <= keys.last:
        find_argument(engine, request, a, keys.first, &found)
        states[count] = KeyState(keys.first, False, 0, 0)
        if found.record != NULL:
            if table.has_expired(found.record):
                return False
            states[count] = KeyState(keys.first, True, found.record.clock, origin_of(found.record, table.own))
            length = stream_length(found.record) if request.op == XADD else 0
        count += 1
        keys.first += keys.step
    if not dispatch_with_ttl(engine, request, out):
        return False
    for step in range(count):
        i = count - 1 - step if rule.order == MOVES and rule.event_class == LIST_EVENTS else step
        find_argument(engine, request, a, states[i].index, &found)
        if not has_changed(table, &states[i], found.record):
            continue
        if rule.order == RENAMES:
            return publish_rename(engine, rule, a)
        if count > 1:
            # A key may be named twice. Only MSET then changes it twice.
            published = set() if published is None else published
            key = bytes_of(found.key)
            if key in published:
                if key_layout(request.op) != KEYS_PAIRS:
                    continue
                states[i].exists = True
            published.add(key)
        publish_change(engine, request, rule, &states[i], &found)
        if request.op == XADD and stream_length(found.record) <= length:
            publish_event(engine, STREAM_EVENTS, b"xtrim", found.key)
    return True


cdef inline bint has_changed(Table table, KeyState* before, Record* record) noexcept:
    if record == NULL or not before.exists:
        return before.exists != (record != NULL)
    return record.clock != before.clock or origin_of(record, table.own) != before.origin


cdef bint may_fail_on_overflow(Request* request, Argument* a) noexcept:
    """Return whether a BITFIELD has OVERFLOW FAIL. It may then extend its string without an event."""
    cdef int i
    for i in range(3, request.count):
        if is_word(&a[i], b"FAIL", 4):
            return True
    return False


cdef inline Py_ssize_t stream_length(Record* record) except -1:
    """Return the length of a record's stream; 0 for another type."""
    return len(value_of(record)) if record.value_size == OBJECT and type(value_of(record)) is Stream else 0


cdef bint may_add_consumer(Engine engine, Request* request, Argument* a) except -1:
    """Return whether XREADGROUP, XCLAIM or XAUTOCLAIM may create its consumer."""
    cdef KeyLookup found
    if request.op == XACK:
        return False
    if request.op == XREADGROUP and not names_one_stream(request, a):
        return True
    find_argument(engine, request, a, request.count - 2 if request.op == XREADGROUP else 1, &found)
    if found.record == NULL or found.record.value_size != OBJECT or type(value_of(found.record)) is not Stream:
        return True
    group = value_of(found.record).groups.get(bytes_of(&a[2]))
    return group is None or bytes_of(&a[3]) not in group.consumers


cdef bint publish_rename(Engine engine, EventRule rule, Argument* a) except -1:
    publish_event(engine, NEW_KEY_EVENTS, b"new", &a[2])
    publish_event(engine, rule.event_class, rule.first, &a[1])
    publish_event(engine, rule.event_class, rule.last, &a[2])
    return True


cdef int publish_change(Engine engine, Request* request, EventRule rule, KeyState* before, KeyLookup* after) except -1:
    """Publish the events of one changed key."""
    if not before.exists or request.op in (COPY, RESTORE):
        publish_event(engine, NEW_KEY_EVENTS, b"new", after.key)
    if engine.table.event_classes & rule.event_class and (after.record != NULL or rule.order != REPLACES):
        publish_event(engine, rule.event_class, event_of(engine, request, rule, before.index, after.deadline), after.key)
    if after.record == NULL:
        publish_event(engine, GENERIC_EVENTS, b"del", after.key)
    elif request.op in (SETEX, PSETEX) or (request.op == SET and sets_expiry(request, &engine.reader.arguments[request.first])):
        publish_event(engine, GENERIC_EVENTS, b"expire", after.key)
    elif request.op == HSETEX and sets_field_expiry(engine, request):
        publish_event(engine, rule.event_class, b"hexpire", after.key)
    return 0


cdef bytes event_of(Engine engine, Request* request, EventRule rule, int index, int64_t deadline):
    """Return a command's event for the key at an argument index, which now has a deadline or 0."""
    cdef Argument* a = &engine.reader.arguments[request.first]
    cdef int op = request.op, i = 2
    cdef int64_t count = 0
    if op in (LMOVE, BLMOVE):
        if index == 1:
            return b"lpop" if is_word(&a[3], b"LEFT", 4) else b"rpop"
        return b"lpush" if is_word(&a[4], b"LEFT", 4) else b"rpush"
    if op in (LMPOP, BLMPOP, ZMPOP, BZMPOP):
        i = numkeys_index(op)
        to_int64(a[i].ptr, a[i].size, &count)
        a += i + count + 1
        if op in (LMPOP, BLMPOP):
            return b"lpop" if is_word(a, b"LEFT", 4) else b"rpop"
        return b"zpopmin" if is_word(a, b"MIN", 3) else b"zpopmax"
    # The other options of ZADD have two letters.
    while op == ZADD and i < request.count - 2:
        if is_word(&a[i], b"INCR", 4):
            return b"zincr"
        i = i + 1 if a[i].size == 2 and a[i].ptr[0] >= c"A" else request.count
    if op == GETEX and not deadline:
        return b"persist"
    if op == HGETEX and not sets_field_expiry(engine, request):
        return b"hpersist"
    return rule.first if index == 1 else rule.last


cdef bint sets_expiry(Request* request, Argument* a) noexcept:
    """Return whether a valid SET has the option EX, PX, EXAT or PXAT."""
    cdef int i = 3
    cdef int64_t count = 0
    while i < request.count - 1:
        if is_word(&a[i], b"EX", 2) or is_word(&a[i], b"PX", 2) or is_word(&a[i], b"EXAT", 4) or is_word(&a[i], b"PXAT", 4):
            return True
        if is_word(&a[i], b"TAGS", 4) and to_int64(a[i + 1].ptr, a[i + 1].size, &count):
            i += 1 + <int>count
        elif parse_comparison(&a[i]):
            i += 1
        i += 1
    return False


cdef bint sets_field_expiry(Engine engine, Request* request) noexcept:
    cdef FieldRequest parsed
    return parse_field_request(engine, request, &engine.reader.arguments[request.first], &parsed) and parsed.deadline > 0


cdef inline int publish_event(Engine engine, int event_class, bytes event, Argument* key) except -1:
    return publish_table_event(engine.core, engine.store, engine.table, event_class, event, key)


cdef int publish_table_event(SharedState core, store, Table table, int event_class, bytes event, Argument* key) except -1:
    """Publish an event if its class is enabled (`hypercache.resp.pubsub.keyspace_events.KeyspaceEvents.happened`)."""
    cdef FanOut fan_out = core.fan_out
    cdef Argument name = Argument(PyBytes_AS_STRING(event), PyBytes_GET_SIZE(event))
    cdef EventChannels channels
    if not table.event_classes & event_class:
        return 0
    channels = fan_out.event_channels.get(store.name)
    if channels is None:
        channels = fan_out.event_channels[store.name] = EventChannels(core.keyspace, store)
    if table.event_classes & KEYSPACE_CHANNELS:
        # Most keys have few events, so their routes would only displace others from the cache.
        channel = channels.keyspace_prefix + bytes_of(key)
        send_event(fan_out, table, fan_out.find_route(CHANNEL_KIND, channel, channels.may_have_alias), channel, &name)
    if table.event_classes & KEYEVENT_CHANNELS:
        channel = channels.of_event(event)
        send_event(fan_out, table, fan_out.route_to(CHANNEL_KIND, channel), channel, key)
    return 0


cdef int send_event(FanOut fan_out, Table table, Route route, bytes channel, Argument* message) except -1:
    """Publish an event now, or at the commit of the write that has caused it."""
    if not table.awaits_commit:
        fan_out.send(route, CHANNEL_KIND, channel, message)
    elif route.subscriber_sets or route.elsewhere:
        position = (<Commits?>table.commits).next_position()
        fan_out.channels.held.add(table.commits, position, CHANNEL_KIND, channel, bytes_of(message))
    return 0


@cython.final
cdef class EventChannels:
    """The names of one store's channels. They are valid until the mapping of database numbers changes."""

    cdef bytes keyspace_prefix, keyevent_prefix
    cdef dict by_event
    cdef bint may_have_alias

    def __cinit__(self, keyspace, store):
        index = keyspace.index_of(store)
        database = (store.name if index < 0 else str(index)).encode()
        self.keyspace_prefix, self.keyevent_prefix = b"__keyspace@%b__:" % database, b"__keyevent@%b__:" % database
        self.by_event, self.may_have_alias = {}, bool(keyspace.mapped)

    cdef bytes of_event(self, bytes event):
        channel = self.by_event.get(event)
        if channel is None:
            channel = self.by_event[event] = self.keyevent_prefix + event
        return channel


cdef int evict_with_events(Engine engine, Table table) except -1:
    """Evict as `evict` does, and publish the events of the removed keys."""
    cdef list victims
    cdef Argument name
    cdef int count
    if not table.event_classes & REMOVAL_EVENTS:
        return evict(table, table.owned, EVICTED_MAX_COUNT)
    table.victims = victims = []
    try:
        count = evict(table, table.owned, EVICTED_MAX_COUNT)
    finally:
        table.victims = None
    for key, has_expired in victims:
        if has_expired:
            store_of(engine, table).notify_expired(key)
        elif table.event_classes & EVICTED_EVENTS and engine.core.fan_out.key_event_names:
            view_bytes(key, &name)
            publish_table_event(engine.core, store_of(engine, table), table, EVICTED_EVENTS, b"evicted", &name)
    return count


cdef object store_of(Engine engine, Table table):
    if table is engine.table:
        return engine.store
    return [store for store in engine.core.keyspace.kept() if store.table is table][0]
