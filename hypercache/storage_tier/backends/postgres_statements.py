"""SQL schema and statements of the PostgreSQL backend.

A record's primary key is (store, slot, name). Index entries have a size limit, so a long key is indexed by its digest and stored in
a separate column. Stamps are 16 bytes that sort in stamp order. Value sizes are unknown before a read, so large values are fetched
by separate statements to stay within the timeout.
"""

from typing import Final

LAYOUT: Final = {
    "hypercache_records": (
        """
CREATE TABLE IF NOT EXISTS hypercache_records (
    store text NOT NULL,
    slot smallint NOT NULL,
    name bytea NOT NULL,
    key bytea,
    value bytea,
    deadline bigint NOT NULL,
    stamp bytea NOT NULL,
    due bigint,
    PRIMARY KEY (store, slot, name)
)
""",
        "CREATE INDEX IF NOT EXISTS hypercache_records_due ON hypercache_records (due) WHERE due IS NOT NULL",
    ),
    "hypercache_floors": (
        """
CREATE TABLE IF NOT EXISTS hypercache_floors (
    store text PRIMARY KEY,
    stamp bytea NOT NULL,
    unswept boolean NOT NULL
)
""",
    ),
    "hypercache_parts": (
        """
CREATE TABLE IF NOT EXISTS hypercache_parts (
    store text NOT NULL,
    slot smallint NOT NULL,
    name bytea NOT NULL,
    stamp bytea NOT NULL,
    number integer NOT NULL,
    value bytea NOT NULL,
    PRIMARY KEY (store, slot, name, stamp, number)
)
""",
        # Disable compression, which takes longer than writing the chunks.
        "ALTER TABLE hypercache_parts ALTER value SET STORAGE EXTERNAL",
    ),
}
"""The statements that create each table."""

MISSING: Final = "SELECT name FROM unnest(%b::text[]) AS wanted (name) WHERE to_regclass(name) IS NULL"
WRITE: Final = """
INSERT INTO hypercache_records (store, slot, name, key, value, deadline, stamp, due)
SELECT * FROM unnest(%b::text[], %b::int2[], %b::bytea[], %b::bytea[], %b::bytea[], %b::int8[], %b::bytea[], %b::int8[])
ON CONFLICT (store, slot, name) DO UPDATE
SET key = excluded.key, value = excluded.value, deadline = excluded.deadline, stamp = excluded.stamp, due = excluded.due
WHERE hypercache_records.stamp < excluded.stamp
"""
WRITE_PART: Final = """
INSERT INTO hypercache_parts (store, slot, name, stamp, number, value) VALUES (%b, %b, %b, %b, %b, %b) ON CONFLICT DO NOTHING
"""
READ: Final = """
SELECT name, CASE WHEN octet_length(value) <= 4096 THEN value END, octet_length(value), deadline, stamp
FROM hypercache_records JOIN unnest(%b::int2[], %b::bytea[]) AS asked (slot, name) USING (slot, name) WHERE store = %b
AND stamp > coalesce((SELECT f.stamp FROM hypercache_floors f WHERE f.store = %b), ''::bytea)
"""
READ_LONGER: Final = """
SELECT name, value, deadline, stamp FROM hypercache_records JOIN unnest(%b::int2[], %b::bytea[]) AS asked (slot, name)
USING (slot, name) WHERE store = %b
"""
READ_PARTS: Final = """
SELECT value FROM hypercache_parts
WHERE store = %b AND slot = %b AND name = %b AND stamp = %b AND number >= %b ORDER BY number LIMIT %b
"""
SCAN: Final = """
SELECT place, part.* FROM unnest(%b::int2[], %b::bytea[]) WITH ORDINALITY AS asked (slot, name, place) CROSS JOIN LATERAL (
    SELECT r.name, r.key, CASE WHEN octet_length(r.value) <= 4096 THEN r.value END, octet_length(r.value), r.deadline, r.stamp
    FROM hypercache_records r WHERE r.store = %b AND r.slot = asked.slot AND r.name > asked.name
    AND r.stamp > coalesce((SELECT f.stamp FROM hypercache_floors f WHERE f.store = %b), ''::bytea)
    ORDER BY r.name LIMIT %b
) AS part ORDER BY place, part.name
"""
RAISE: Final = """
INSERT INTO hypercache_floors (store, stamp, unswept) VALUES (%b, %b, true)
ON CONFLICT (store) DO UPDATE SET stamp = excluded.stamp, unswept = true WHERE hypercache_floors.stamp < excluded.stamp
"""
DROP_DUE: Final = """
DELETE FROM hypercache_records WHERE (store, slot, name) IN (
    SELECT store, slot, name FROM hypercache_records WHERE due < %b ORDER BY due LIMIT %b FOR UPDATE SKIP LOCKED
)
"""
UNSWEPT: Final = "SELECT store, stamp FROM hypercache_floors WHERE unswept ORDER BY store LIMIT 1"
# Page along the primary key: if few records are below the floor, filtering for them would scan the whole table at once.
NEXT_PIECE: Final = """
SELECT store, slot, name, stamp FROM hypercache_records WHERE (store, slot, name) > (%b, %b, %b) ORDER BY store, slot, name LIMIT %b
"""
DROP_UNDER: Final = """
DELETE FROM hypercache_records r USING unnest(%b::int2[], %b::bytea[]) AS old (slot, name)
WHERE r.store = %b AND r.slot = old.slot AND r.name = old.name AND r.stamp <= %b
"""
MARK_SWEPT: Final = "UPDATE hypercache_floors SET unswept = false WHERE store = %b AND stamp = %b"
DROP_PARTS: Final = """
DELETE FROM hypercache_parts WHERE (store, slot, name, stamp) IN (
    SELECT store, slot, name, stamp FROM hypercache_parts p WHERE number = 0 AND NOT EXISTS (
        SELECT FROM hypercache_records r WHERE r.store = p.store AND r.slot = p.slot AND r.name = p.name AND r.stamp = p.stamp
    ) LIMIT %b
)
"""
ABOUT_COUNT: Final = "SELECT greatest(reltuples, 0)::int8 FROM pg_class WHERE oid = 'hypercache_records'::regclass"
FLOORS: Final = "SELECT store, stamp FROM hypercache_floors"


def script() -> str:
    """Return the SQL that creates the tables, for an administrator to run."""
    return "".join(f"{statement.strip()};\n" for statements in LAYOUT.values() for statement in statements)
