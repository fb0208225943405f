--- Records when each peer was added to an upstream with slow start. The worker that receives the
-- push does this for all others: they decode an upstream only when they need it, and could not
-- tell its new peers from the old ones then.
local key = require("headgate.upstream.ejections").key

local _M = {}

local function name_of(id, address)
    return "new/" .. key(id, address)
end

--- Record the peers that a push adds.
-- @tparam table dict shared
-- @tparam string id of the upstream
-- @tparam table before the decoded upstream that is replaced
-- @tparam table after the one that replaces it, with slowStartMs
-- @tparam number now monotonic seconds
function _M.record(dict, id, before, after, now)
    local known = {}
    for _, addresses in ipairs({ before.peers or {}, before.draining or {} }) do
        for _, address in ipairs(addresses) do
            known[address] = true
        end
    end
    for _, address in ipairs(after.peers or {}) do
        if not known[address] then
            dict:safe_set(name_of(id, address), now, after.slowStartMs / 1000)
        end
    end
end

--- @treturn number|nil when a peer was added; nil if its slow start is over
function _M.added_at(dict, id, address)
    return (dict:get(name_of(id, address)))
end

--- Make the function that control/apply.lua calls before it replaces a pushed object.
-- @tparam table o state: the dict of pushed objects; dict: that of the peers; decode; now
-- @treturn function function(pointer, old_hash, new_hash)
function _M.push_observer(o)
    return function(pointer, old_hash, new_hash)
        local id = pointer:match("^upstream/(.+)$")
        local body = id and o.state:get("body/" .. new_hash)
        if body and body:find('"slowStartMs"', 1, true) then
            local before = o.decode(o.state:get("body/" .. old_hash) or "")
            -- A malformed upstream must not fail the push. The workers report it when they use it.
            pcall(_M.record, o.dict, id, before, o.decode(body), o.now())
        end
    end
end

return _M
