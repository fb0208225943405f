--- Passes values from the router to the later nginx phases of a request. They are kept in Lua tables whose key is the request's
-- memory address. An nginx variable costs ten times as much, because each phase looks up its name and copies its value into a string.
local ffi = require "ffi"

local object_of = require("headgate.telemetry.series_label").object_of

local cast, tonumber = ffi.cast, tonumber
local ADDRESS = ffi.typeof("uintptr_t")

local _M = {}

-- The entry in long_streams of a response that the proxy has cut off because its client had left. A table of its own would cost every
-- request a further lookup in forget().
local ABANDONED = "abandoned"

--- @tparam table deps
--   get_request
--   set_log_variable  optional; function(name, value) sets an nginx variable, so that the access log names the same route as the metrics
-- @treturn table with these functions, which all apply to the current request:
--   place()                       returns the request's memory address as a number, which other modules also use as a table key
--   set_upstream(id), upstream()  store and read the ID of the chosen upstream
--   set_label(label), label()     store and read the route's label for metrics
--   forget()                      clears the values. Without it, the tables grow to the peak number of concurrent requests.
function _M.new(deps)
    local get_request = deps.get_request
    -- Only strings are stored, so a stale entry never keeps a deleted object alive.
    local upstreams, labels = {}, {}
    local long_streams = {}

    -- The local variable avoids a tail call, which LuaJIT could not compile here (see ffi/variable.lua).
    local function request_key()
        local key = tonumber(cast(ADDRESS, get_request()))
        return key
    end

    local set_log_variable = deps.set_log_variable
    local function set_label(label)
        labels[request_key()] = label
        if set_log_variable then
            local namespace, object = object_of(label)
            set_log_variable("headgate_logged_namespace", namespace)
            set_log_variable("headgate_logged_route", object)
        end
    end

    return {
        place = request_key,
        set_upstream = function(upstream) upstreams[request_key()] = upstream end,
        set_label = set_label,
        upstream = function() return upstreams[request_key()] end,
        label = function() return labels[request_key()] end,
        -- On a Gateway API route, a streamed response gets a longer idle timeout. `kind` says which responses count as streams:
        -- "unsized" means every response without a Content-Length, and "events" means only event streams.
        allow_long_stream = function(kind) long_streams[request_key()] = kind end,
        -- Only the requests of Gateway API routes have an entry in long_streams. The result is valid until the response begins.
        is_gateway_route = function() return long_streams[request_key()] ~= nil end,
        was_abandoned = function() return long_streams[request_key()] == ABANDONED end,
        -- upstream/open_requests.lua reads these three tables directly.
        upstreams = upstreams,
        labels = labels,
        long_streams = long_streams,
        ABANDONED = ABANDONED,
        forget = function()
            local key = request_key()
            upstreams[key], labels[key] = nil, nil
            if long_streams[key] then
                long_streams[key] = nil
            end
        end,
    }
end

return _M
