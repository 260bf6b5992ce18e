-- A fixed order for the keys of a table.
--
-- LuaJIT places string keys by a random number, so `next` may return equal tables in different orders. Scripts rely on a stable
-- order, for example to remove `cjson.encode(job)` from a set again. The order here depends on the keys alone: numbers ascending,
-- then strings by their bucket in a table of Lua 5.1. That is Redis's order unless two keys share a bucket.

local cache = ...

local next, rawget, type = next, rawget, type
local band, bxor, lshift, rshift = bit.band, bit.bxor, bit.lshift, bit.rshift
local byte, sort, huge = string.byte, table.sort, math.huge

local CACHED_KEYS_MAX = 1024
local CACHED_KEY_BYTES_MAX = 64

local function hash_of(key)
  local hash = #key
  local step = rshift(hash, 5) + 1
  for position = #key, step, -step do
    hash = bxor(hash, lshift(hash, 5) + rshift(hash, 2) + byte(key, position))
  end
  return hash
end

local hashes = cache(hash_of, CACHED_KEYS_MAX, CACHED_KEY_BYTES_MAX)

-- Append strings to `keys` in bucket order. A string whose bucket is taken gets the last free one.
local function append_by_bucket(keys, strings)
  local size = 2
  while size < #strings do
    size = size * 2
  end
  sort(strings)
  local buckets, free = {}, size
  for index = 1, #strings do
    local key = strings[index]
    local bucket = band(hashes[key], size - 1) + 1
    if not buckets[bucket] then
      buckets[bucket], strings[index] = key, false
    end
  end
  for index = 1, #strings do
    if strings[index] then
      while buckets[free] do
        free = free - 1
      end
      buckets[free] = strings[index]
    end
  end
  local count = #keys
  for bucket = 1, size do
    if buckets[bucket] then
      count = count + 1
      keys[count] = buckets[bucket]
    end
  end
end

-- Return whether a table has 2 to `limit` keys and `next` does not return them as 1, 2, 3 and so on.
local function needs_order(value, limit)
  if #value > limit then
    return false
  end
  local count, is_sequence = 0, true
  for key in next, value do
    count = count + 1
    if count > limit then
      return false
    end
    is_sequence = is_sequence and key == count
  end
  return count > 1 and not is_sequence
end

-- Return an iterator as `pairs` does. A table with more than `limit` keys is visited in the order of `next`.
return function(value, limit)
  if not needs_order(value, limit or huge) then
    return next, value, nil
  end
  local keys, strings, others = {}, {}, {}
  for key in next, value do
    local kind = type(key)
    local group = kind == 'string' and strings or kind == 'number' and keys or others
    group[#group + 1] = key
  end
  sort(keys)
  append_by_bucket(keys, strings)
  for index = 1, #others do
    keys[#keys + 1] = others[index]
  end
  local index = 0
  return function(_, previous)
    if previous == nil then
      index = 0
    end
    -- The loop may have removed keys that it has not reached yet.
    while index < #keys do
      index = index + 1
      local content = rawget(value, keys[index])
      if content ~= nil then
        return keys[index], content
      end
    end
    return nil
  end, value, nil
end
