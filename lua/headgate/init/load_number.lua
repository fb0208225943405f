--- Tracks which load of the configuration is in force. During a reload, old workers still accept
-- connections for a moment, and must not answer for the new configuration. The master numbers its
-- loads. A load is in force once its first worker starts, so a failed reload changes nothing.
local _M = {}

--- In the master, once for each load.
-- @treturn number the number of this load
function _M.number(meta)
    return assert(meta:incr("load", 1, 0))
end

--- In a worker that takes requests: its load is in force, unless a later one is.
function _M.claim(meta, number)
    if number > (meta:get("current") or 0) then
        meta:safe_set("current", number)
    end
end

--- Report whether a later load is in force.
function _M.over(meta, number)
    return number < (meta:get("current") or 0)
end

return _M
