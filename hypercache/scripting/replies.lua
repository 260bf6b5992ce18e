-- Conversion of RESP replies to Lua values, and of script results to RESP replies.

local tools, host = ...

local error, rawget, tonumber, tostring, type = error, rawget, tonumber, tostring, type
local byte, find, format, gsub, sub = string.byte, string.find, string.format, string.gsub, string.sub
local concat, ordered = table.concat, tools.ordered

-- Maximum nesting depth of a reply. Redis is limited only by its stack.
local DEPTH_MAX = 2000

local replies = {}

-- The protocol versions of the client and of the script's commands.
local outer, inner = 2, 2

function replies.begin(protocol)
  outer, inner = protocol, 2
end

function replies.speak(protocol)
  inner = protocol
end

-- Build an error table. A leading `-` means that the text has its own error code; otherwise the default code is added.
function replies.error_of(text)
  text = gsub(text, '[\r\n]+$', '')
  if sub(text, 1, 1) == '-' and find(text, ' ', 1, true) then
    return {err = sub(text, 2)}
  end
  return {err = 'ERR ' .. gsub(text, '^-', '')}
end

-- RESP to Lua

local data, at = '', 1
local readers = {}

local function line()
  local finish = find(data, '\r\n', at, true)
  local text = sub(data, at + 1, finish - 1)
  at = finish + 2
  return text
end

local function read()
  return readers[byte(data, at)]()
end

local function read_bulk()
  local size = tonumber(line())
  if size < 0 then
    return false
  end
  local text = sub(data, at, at + size - 1)
  at = at + size + 2
  return text
end

local function read_array()
  local count = tonumber(line())
  if count < 0 then
    return false
  end
  local items = {}
  for place = 1, count do
    items[place] = read()
  end
  return items
end

local function reads(kind, reader)
  readers[byte(kind)] = reader
end

reads('$', read_bulk)
reads('*', read_array)
reads('>', read_array)
reads(':', function() return tonumber(line()) end)
reads('+', function() return {ok = line()} end)
reads('_', function() line() end)
reads('#', function() return line() == 't' end)
reads('(', function() return {big_number = line()} end)
reads(',', function() return {double = tonumber(line())} end)
reads('-', function()
  local fault = replies.error_of('-' .. line())
  fault.ignore_error_stats_update = true
  return fault
end)
reads('=', function()
  local text = read_bulk()
  return {verbatim_string = {format = sub(text, 1, 3), string = sub(text, 5)}}
end)
reads('%', function()
  local map = {}
  for _ = 1, tonumber(line()) do
    local key = read()
    map[key] = read()
  end
  return {map = map}
end)
reads('~', function()
  local set = {}
  for _ = 1, tonumber(line()) do
    set[read()] = true
  end
  return {set = set}
end)
reads('|', function()
  for _ = 1, 2 * tonumber(line()) do
    read()
  end
  return read()
end)

-- Convert a host result that is not a plain value: a RESP reply, or the reason for a refusal.
function replies.value_of(text, kind)
  if kind == 'refused' then
    local fault = replies.error_of(text)
    fault.ignore_error_stats_update = true
    return fault
  end
  data, at = text, 1
  local value = read()
  data = ''
  return value
end

-- Lua to RESP

local function bulk(text)
  return format('$%d\r\n', #text) .. text .. '\r\n'
end

local function on_one_line(text)
  return (gsub(text, '[\r\n]', ' '))
end

local function null()
  return outer == 2 and '$-1\r\n' or '_\r\n'
end

local function truth(value)
  if inner == 2 then
    return value and ':1\r\n' or null()
  elseif outer == 2 then
    return value and ':1\r\n' or ':0\r\n'
  end
  return value and '#t\r\n' or '#f\r\n'
end

local function double(number)
  local text = host.format_double(number)
  return outer == 2 and bulk(text) or ',' .. text .. '\r\n'
end

local write

-- Single-field tables that represent RESP types which Lua lacks, in lookup order.
local shapes = {
  {'err', 'string', function(text) return '-' .. on_one_line(text) .. '\r\n' end},
  {'ok', 'string', function(text) return '+' .. on_one_line(text) .. '\r\n' end},
  {'double', 'number', double},
  {'big_number', 'string', function(text)
    text = on_one_line(text)
    return outer == 2 and bulk(text) or '(' .. text .. '\r\n'
  end},
  {'verbatim_string', 'table', function(verbatim)
    local kind, text = rawget(verbatim, 'format'), rawget(verbatim, 'string')
    if type(kind) ~= 'string' or type(text) ~= 'string' then
      return nil
    elseif outer == 2 then
      return bulk(text)
    end
    return format('=%d\r\n', #text + 4) .. sub(kind .. '   ', 1, 3) .. ':' .. text .. '\r\n'
  end},
  {'map', 'table', function(map, depth)
    local pieces, count = {}, 0
    for key, value in ordered(map) do
      pieces[2 * count + 2], pieces[2 * count + 3] = write(key, depth), write(value, depth)
      count = count + 1
    end
    pieces[1] = outer == 2 and format('*%d\r\n', 2 * count) or format('%%%d\r\n', count)
    return concat(pieces)
  end},
  {'set', 'table', function(set, depth)
    local pieces = {''}
    for key in ordered(set) do
      pieces[#pieces + 1] = write(key, depth)
    end
    pieces[1] = format(outer == 2 and '*%d\r\n' or '~%d\r\n', #pieces - 1)
    return concat(pieces)
  end},
}

local function write_table(value, depth)
  if depth > DEPTH_MAX then
    return '-ERR reached lua stack limit\r\n'
  end
  for place = 1, #shapes do
    local shape = shapes[place]
    local content = rawget(value, shape[1])
    if content ~= nil and type(content) == shape[2] then
      local text = shape[3](content, depth + 1)
      if text then
        return text
      end
    end
  end
  local pieces, count = {''}, 0
  local item = rawget(value, 1)
  while item ~= nil do
    count = count + 1
    pieces[count + 1] = write(item, depth + 1)
    item = rawget(value, count + 1)
  end
  pieces[1] = format('*%d\r\n', count)
  return concat(pieces)
end

function write(value, depth)
  local kind = type(value)
  if kind == 'string' then
    return format('$%d\r\n', #value) .. value .. '\r\n'
  elseif kind == 'number' then
    return format(':%d\r\n', value)
  elseif kind == 'table' then
    return write_table(value, depth)
  elseif kind == 'boolean' then
    return truth(value)
  end
  return null()
end

-- Return the reply for a script's result, and whether it is an error that has been counted.
function replies.reply_to(value)
  if type(value) == 'table' and rawget(value, 'ignore_error_stats_update') and type(rawget(value, 'err')) == 'string' then
    return write_table(value, 1), true
  end
  return write(value, 1)
end

-- Return the reply for a failed script, and whether the error has been counted.
function replies.failure(fault, name)
  if type(fault) ~= 'table' then
    local text = (type(fault) == 'string' or type(fault) == 'number') and tostring(fault) or 'execution failure'
    return '-ERR Error running script ' .. name .. ', ' .. on_one_line(sub(text, 1, 100)) .. '\r\n', false
  end
  local text = fault.err == nil and 'ERR unknown error' or tostring(fault.err)
  if fault.line and fault.source then
    text = text .. ' script: ' .. name .. ', on ' .. tostring(fault.source) .. ':' .. tostring(fault.line) .. '.'
  end
  return '-' .. on_one_line(text) .. '\r\n', fault.ignore_error_stats_update == true
end

return replies
