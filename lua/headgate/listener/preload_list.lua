--- The list of certificates that workers prepare before any client asks for them (preload.lua).
-- Configuration updates maintain it in the shared dict `meta`, because scanning all configuration keys would block a
-- worker on a large site. Only one update runs at a time, so the list needs no lock.
local increment = require "headgate.shared.tally"

local _M = {}

-- Each preloaded certificate takes memory in every worker, even if no client ever asks for it.
local MAX_CERTIFICATES = 512
-- Very long names must not fill the dict.
local MAX_BYTES = 48 * 1024
-- Keys in the shared dict. The IDs are stored as one string, such as "\nshop/tls\nblog/tls\n".
local IDS_KEY, COUNT_KEY, VERSION_KEY = "preload/ids", "preload/count", "preload/version"

local function certificate_id_of(object_key)
    if object_key:sub(1, #"cert/") ~= "cert/" then
        return nil
    end
    return object_key:sub(#"cert/" + 1)
end

-- If the dict is full, both stay unchanged.
local function store(meta, ids, count_change)
    local stored = meta:safe_set(IDS_KEY, ids)
    if stored then
        meta:safe_set(COUNT_KEY, (meta:get(COUNT_KEY) or 0) + count_change)
    end
end

function _M.add(meta, object_key)
    local id = certificate_id_of(object_key)
    if not id then
        return
    end
    if (meta:get(COUNT_KEY) or 0) < MAX_CERTIFICATES then
        local ids = meta:get(IDS_KEY) or "\n"
        if #ids + #id < MAX_BYTES and not ids:find("\n" .. id .. "\n", 1, true) then
            store(meta, ids .. id .. "\n", 1)
        end
    end
    -- The version grows even if the list is unchanged, because a listed certificate may have been renewed.
    increment(meta, VERSION_KEY)
end

function _M.remove(meta, object_key)
    local id = certificate_id_of(object_key)
    local ids = id and meta:get(IDS_KEY)
    if not ids then
        return
    end
    local first, last = ids:find("\n" .. id .. "\n", 1, true)
    if first then
        local remaining_ids = ids:sub(1, first) .. ids:sub(last + 1) -- keeps one of the two newlines around the ID
        store(meta, remaining_ids, -1)
        increment(meta, VERSION_KEY)
    end
end

--- @treturn number grows whenever the list or a certificate changes
function _M.version(meta)
    return meta:get(VERSION_KEY) or 0
end

function _M.each(meta)
    return (meta:get(IDS_KEY) or ""):gmatch("[^\n]+")
end

return _M
