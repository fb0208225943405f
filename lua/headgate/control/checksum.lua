--- The checksum of the state dict: the sum of the CRC-32 of each pointer with its hash, and of the
-- hash of each body. A daemon whose state log has the same one need not list the keys.
--
-- It stands in that dict, with the revision that it belongs to. A dict has none if an older release
-- has made it or pushed to it, or if a worker died while it applied records.
local match, tonumber = string.match, tonumber

local _M = {}

local KEY = "checksum"
local WORD = 2 ^ 32

--- @treturn number|nil the checksum, if it is known
function _M.read(dict, meta)
    local revision, sum = match(dict:get(KEY) or "", "^(%d+) (%d+)$")
    return tonumber(revision) == (meta:get("revision") or 0) and tonumber(sum) or nil
end

--- Read the checksum and remove it, for the time in which the dict is changed.
-- @treturn number|nil
function _M.take(dict, meta)
    local sum = _M.read(dict, meta)
    dict:delete(KEY)
    return sum
end

--- Store the checksum. If there is no room for it, it is unknown.
-- @tparam number sum any whole number; it counts modulo 2^32
function _M.write(dict, meta, sum)
    dict:safe_set(KEY, ("%.0f %.0f"):format(meta:get("revision") or 0, sum % WORD))
end

return _M
