-- Argument parsing for `redis.register_function`.

local lower = string.lower
local next, rawget, select, type = next, rawget, select, type

local FLAGS = {
  ['no-writes'] = true, ['allow-oom'] = true, ['allow-stale'] = true, ['no-cluster'] = true, ['allow-cross-slot-keys'] = true,
}

local function is_text(value)
  return type(value) == 'string' or type(value) == 'number'
end

local function flags_of(refuse, given)
  if type(given) ~= 'table' then
    refuse('flags argument to redis.register_function must be a table representing function flags')
  end
  local flags, place = {}, 1
  while given[place] ~= nil do
    local flag = is_text(given[place]) and lower(given[place])
    if not FLAGS[flag] then
      refuse('unknown flag given')
    end
    flags[place] = flag
    place = place + 1
  end
  return flags
end

local function named(refuse, given)
  if type(given) ~= 'table' then
    refuse('calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).')
  end
  local made = {flags = {}}
  for key, value in next, given do
    if not is_text(key) then
      refuse('named argument key given to redis.register_function is not a string')
    end
    key = lower(key)
    if key == 'function_name' or key == 'description' then
      if not is_text(value) then
        refuse(key .. ' argument given to redis.register_function must be a string')
      end
      made[key == 'description' and key or 'name'] = value .. ''
    elseif key == 'callback' then
      if type(value) ~= 'function' then
        refuse('callback argument given to redis.register_function must be a function')
      end
      made.callback = value
    elseif key == 'flags' then
      made.flags = flags_of(refuse, value)
    else
      refuse('unknown argument given to redis.register_function')
    end
  end
  if not made.name then
    refuse('redis.register_function must get a function name argument')
  elseif not made.callback then
    refuse('redis.register_function must get a callback argument')
  end
  return made
end

local function placed(refuse, name, callback)
  if not is_text(name) then
    refuse('first argument to redis.register_function must be a string')
  elseif type(callback) ~= 'function' then
    refuse('second argument to redis.register_function must be a function')
  end
  return {name = name .. '', callback = callback, flags = {}}
end

-- Add a function to its library.
return function(refuse, functions, ...)
  local count = select('#', ...)
  if count < 1 or count > 2 then
    refuse('wrong number of arguments to redis.register_function')
  end
  local made = (count == 1 and named or placed)(refuse, ...)
  if not made.name:find('^[%w_]+$') then
    refuse('Library names can only contain letters, numbers, or underscores(_) and must be at least one character long')
  end
  for place = 1, #functions do
    if functions[place].name == made.name then
      refuse('Function already exists in the library')
    end
  end
  functions[#functions + 1] = made
end
