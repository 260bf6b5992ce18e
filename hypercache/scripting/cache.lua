-- Return a table that computes and remembers the result for a missing key.
--
-- It keeps only the results for strings of up to `key_bytes_max`, and is emptied when it has `count_max` of them.

local next, setmetatable, type = next, setmetatable, type

return function(compute, count_max, key_bytes_max)
  local count = 0
  return setmetatable({}, {__index = function(results, key)
    local result = compute(key)
    if type(key) == 'string' and #key <= key_bytes_max then
      if count == count_max then
        for each in next, results do
          results[each] = nil
        end
        count = 0
      end
      results[key], count = result, count + 1
    end
    return result
  end})
end
