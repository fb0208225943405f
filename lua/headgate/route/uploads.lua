--- Decides how a large request body reaches the backend. nginx sets that per location, not per request. So nginx.conf has up to
-- two copies of a location, and this module chooses a copy by the suffix of its name:
--
--   "_streamed"  passes the body on as it arrives, instead of buffering it. It is used if the disk has no room for the body,
--                and for the last step of an NTLM login, whose connection to the backend is kept for only 5 s.
--   "_wide"      streams too, and has an HTTP/2 flow-control window of 1 MiB. With nginx's usual 64 KiB, a client that is
--                100 ms away can upload only 5 Mbit/s.
--
-- A wide window costs memory, for which each worker has budgets.
local SMALL_BODY_BYTES = require("headgate.route.bodies").SMALL
local namespace_of = require "headgate.route.backend_namespace"
local upload_memory = require "headgate.route.upload_memory"

local _M = {}

local MIB = 1024 * 1024
-- The size of the wide window. It must equal uploadWindowKiB in gateway/nginxconf.
local WIDE_WINDOW_BYTES = MIB
-- Beyond this budget, an HTTP/2 upload gets the usual window.
local HTTP2_BUDGET = 64 * MIB
-- HTTP/3 always uses the wide window. An upload beyond this budget cannot fall back to a smaller one, so it is rejected.
local HTTP3_BUDGET = 512 * MIB

--- route.profile names a route's nginx location. A route without it is served by "location /", whose copies are named after this constant,
-- as in "@headgate_streamed".
_M.DEFAULT_PROFILE = "headgate"

--- A body that is smaller than the window cannot fill it.
local function window_for(length)
    if length > 0 and length < WIDE_WINDOW_BYTES then
        return length
    end
    return WIDE_WINDOW_BYTES
end

--- @tparam table deps
--   config  the settings from nginx.conf, with three sets of location names:
--             streaming        the locations that always stream bodies
--             streamed_copies  the locations that have a "_streamed" copy; empty if `bodies` is nil
--             wide_copies      the locations that have a "_wide" copy
--   get     reads an nginx variable
--   bodies  reserves disk space for bodies (bodies.lua); nil if there is no limit
--   defer   runs a callback when the current request ends
--   continues_handshake  see upstream/windows_login.lua
-- @treturn table the functions below. Their `length` argument is the size of the body, or -1 if that is unknown.
function _M.new(deps)
    local config, get, bodies = deps.config, deps.get, deps.bodies
    -- Bodies of unknown length have a budget of their own. Otherwise idle gRPC streams, which have no length and last for hours, could take
    -- all memory from file uploads.
    local reserve_http2_known_length = upload_memory.new(HTTP2_BUDGET, deps.defer)
    local reserve_http2_unknown_length = upload_memory.new(HTTP2_BUDGET, deps.defer)
    local reserve_http3 = upload_memory.new(HTTP3_BUDGET, deps.defer)
    local self = {}

    --- Nothing is reserved unless nginx.conf runs Lua in the log phase (config.log_phase), which releases the reservation.
    local function needs_reservation(protocol, length)
        local may_be_large = length < 0 or length > SMALL_BODY_BYTES
        return may_be_large and config.log_phase and get("server_protocol") == protocol
    end

    local function reserve_wide_window(route, location, length)
        if not config.wide_copies[location] or not needs_reservation("HTTP/2.0", length) then
            return false
        end
        local reserve = length > 0 and reserve_http2_known_length or reserve_http2_unknown_length
        return reserve(namespace_of(route), window_for(length))
    end

    --- @treturn string|nil the suffix of the copy; nil for the route's usual location
    function self.choose_copy(host, route, length)
        local location = route.profile or _M.DEFAULT_PROFILE
        if config.streaming[location] then
            local reserved = reserve_wide_window(route, location, length)
            return reserved and "_wide" or nil
        end
        local may_stream = length > SMALL_BODY_BYTES and not route.mustBuffer and config.streamed_copies[location]
        -- nginx checks Content-Length in "location /", but not in a copy. So a body that must get 413 stays there.
        if not may_stream or bodies:is_too_large(length, route.maxBody, route.profile) then
            return nil
        end
        if not deps.continues_handshake() and bodies:reserve_streamable(host.name, length, route) then
            return nil
        end
        local reserved = reserve_wide_window(route, location, length)
        return reserved and "_wide" or "_streamed"
    end

    --- Reserve the memory for the window of a streamed HTTP/3 body. A body that uses another protocol is always accepted.
    -- @treturn boolean false if the worker has no memory left for this body
    function self.admit_streamed(route, length)
        local needs_memory = config.http3 and needs_reservation("HTTP/3.0", length)
        if not needs_memory then
            return true
        end
        -- A GET that ends with an empty DATA frame seems to have a body of unknown length, and must not be refused for that.
        if length < 0 and get("request_method") == "GET" then
            return true
        end
        return reserve_http3(namespace_of(route), window_for(length))
    end

    return self
end

return _M
