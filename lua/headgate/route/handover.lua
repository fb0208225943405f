--- Passes values from the router to the later phases of a request, keyed by the request's address
-- in memory (its "place"). An nginx variable costs ten times as much, because each phase looks up
-- its name and copies its value into a Lua string.
local ffi = require "ffi"

local cast, tonumber = ffi.cast, tonumber
local ADDRESS = ffi.typeof("uintptr_t")

local _M = {}

--- @tparam table o get_request: of resty.core.base
-- @treturn table functions for the current request: give(upstream) and set_label(label) store,
--   upstream() and label() read, forget() clears, and place() is its key. Without forget, the
--   tables grow to the highest number of concurrent requests.
function _M.new(o)
    local get_request = o.get_request
    -- Only strings are stored, so a stale entry never keeps a deleted object alive.
    local upstreams, labels = {}, {}
    local long_streams = {}

    -- Not a tail call: see variable.lua.
    local function place()
        local at = tonumber(cast(ADDRESS, get_request()))
        return at
    end

    return {
        place = place,
        give = function(upstream) upstreams[place()] = upstream end,
        set_label = function(label) labels[place()] = label end,
        upstream = function() return upstreams[place()] end,
        label = function() return labels[place()] end,
        -- Marks the request as one of a Gateway API route, and says which responses get the long
        -- idle timeout: "unsized" for all without a Content-Length, or only "events".
        allow_long_stream = function(kind) long_streams[place()] = kind end,
        -- This is valid until the response begins.
        is_gateway_route = function() return long_streams[place()] ~= nil end,
        -- Both tables by place, for upstream/open_requests.lua.
        upstreams = upstreams,
        long_streams = long_streams,
        forget = function()
            local at = place()
            upstreams[at], labels[at] = nil, nil
            if long_streams[at] then
                long_streams[at] = nil
            end
        end,
    }
end

return _M
