"""Lua scripts that compare stamps and atomically write or delete a record with its index entry and chunks."""

from typing import Final

# Compare byte by byte, because Lua's string comparison depends on the server's locale.
_IS_LATER: Final = """
local function later(a, b)
  for i = 1, 16 do
    local x, y = string.byte(a, i), string.byte(b, i)
    if x ~= y then return x > y end
  end
  return false
end
"""
_PARTS: Final = """
local function parts(record)
  return 'hcp' .. string.sub(record, 3)
end
"""
WRITE: Final = (
    _IS_LATER
    + _PARTS
    + """
for i = 1, #KEYS, 2 do
  local data, member, due, expires = ARGV[2 * i - 1], ARGV[2 * i], ARGV[2 * i + 1], ARGV[2 * i + 2]
  local held = redis.call('GETRANGE', KEYS[i], 0, 25)
  if #held < 16 or later(data, held) then
    redis.call('SET', KEYS[i], data)
    if #held == 25 and string.byte(held, 25) == 2 then redis.call('DEL', parts(KEYS[i])) end
    if expires ~= '0' then redis.call('PEXPIREAT', KEYS[i], expires) end
    redis.call('ZADD', KEYS[i + 1], due, member)
  end
end
"""
)
WRITE_LONG: Final = (
    _IS_LATER
    + """
local data, member, due, expires = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local held = redis.call('GETRANGE', KEYS[1], 0, 15)
if #held == 16 and not later(data, held) then
  redis.call('DEL', KEYS[4])
  return
end
redis.call('RENAME', KEYS[4], KEYS[3])
redis.call('SET', KEYS[1], data)
redis.call('PERSIST', KEYS[3])
if expires ~= '0' then
  redis.call('PEXPIREAT', KEYS[1], expires)
  redis.call('PEXPIREAT', KEYS[3], expires)
end
redis.call('ZADD', KEYS[2], due, member)
"""
)
DROP_DUE: Final = (
    _PARTS
    + """
local due = tonumber(redis.call('ZSCORE', KEYS[2], ARGV[1]) or '0')
if due > 0 and due < tonumber(ARGV[2]) then
  redis.call('DEL', KEYS[1], parts(KEYS[1]))
  redis.call('ZREM', KEYS[2], ARGV[1])
end
"""
)
DROP_UNDER: Final = (
    _IS_LATER
    + _PARTS
    + """
if not later(redis.call('GETRANGE', KEYS[1], 0, 15) .. string.rep('\\0', 16), ARGV[2]) then
  redis.call('DEL', KEYS[1], parts(KEYS[1]))
  redis.call('ZREM', KEYS[2], ARGV[1])
end
"""
)
RAISE: Final = (
    _IS_LATER
    + """
local held = redis.call('HGET', KEYS[1], ARGV[1])
if not held or later(ARGV[2], held) then redis.call('HSET', KEYS[1], ARGV[1], ARGV[2]) end
"""
)
