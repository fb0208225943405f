--- Counts in a shared dict that may be full. incr() with an initial value would evict other keys;
-- this function fails instead.

--- Add one to a number, which begins at 0.
-- @tparam table dict shared
-- @tparam string key
-- @tparam number|nil seconds the TTL, from the first count; nil: none
-- @tparam number|nil flags the user flags of a new key
-- @treturn number|nil nil when the dict is full
return function(dict, key, seconds, flags)
    local n, err = dict:incr(key, 1)
    if n or err ~= "not found" then
        return n
    end
    local ok
    ok, err = dict:safe_add(key, 1, seconds, flags)
    if ok then
        return 1
    end
    return err == "exists" and dict:incr(key, 1) or nil
end
