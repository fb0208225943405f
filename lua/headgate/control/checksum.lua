--- Stores the checksum of the configuration that nginx holds in its state dict. If the daemon computes the same checksum
-- from its own copy, it can skip listing and comparing all keys.
--
-- The checksum is a sum of CRC-32 values: one for each pair of name and hash, and one for the hash of each stored content. It is kept in
-- the state dict as "<revision> <sum>". It is unknown if a worker died during an update.
local match, tonumber = string.match, tonumber

local _M = {}

local KEY = "checksum"
local MODULUS = 2 ^ 32

function _M.read(dict, meta)
    local revision, sum = match(dict:get(KEY) or "", "^(%d+) (%d+)$")
    local current_revision = meta:get("revision") or 0
    if tonumber(revision) ~= current_revision then
        return nil -- the checksum is missing, or was stored for another revision
    end
    return tonumber(sum)
end

--- Call this before changing the dict, so that a crash cannot leave a wrong checksum behind.
function _M.take(dict, meta)
    local sum = _M.read(dict, meta)
    dict:delete(KEY)
    return sum
end

--- If the dict is full, the checksum stays unknown.
function _M.write(dict, meta, sum)
    dict:safe_set(KEY, ("%.0f %.0f"):format(meta:get("revision") or 0, sum % MODULUS))
end

return _M
