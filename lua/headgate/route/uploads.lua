--- Decides how a large request body reaches the backend. nginx cannot change that for a single
-- request, so this chooses among the copies of a location that gateway/nginxconf/uploads.go writes:
--
--   "_streamed"  passes the body on as it arrives. It is for a body without room on the disk.
--   "_wide"      also has an HTTP/2 window of 1 MiB. With nginx's usual 64 KiB, a client that is
--                100 ms away can upload only 5 Mbit/s.
local SMALL_BODY_BYTES = require("headgate.route.bodies").SMALL
local namespace_of = require "headgate.route.backend_namespace"
local upload_memory = require "headgate.route.upload_memory"

local _M = {}

local MIB = 1024 * 1024
-- The size of the wide window. It must equal uploadWindowKiB in gateway/nginxconf.
local WINDOW = MIB
-- Beyond this budget, an HTTP/2 upload gets the usual window.
local HTTP2_BUDGET = 64 * MIB
-- All HTTP/3 streams have the large window, so an upload beyond this budget must be refused.
local HTTP3_BUDGET = 512 * MIB

--- A route's "profile" names its nginx location. The copies of "location /" use this name.
_M.DEFAULT_PROFILE = "headgate"

local function window_for(length)
    return length > 0 and length < WINDOW and length or WINDOW
end

--- @tparam table deps
--   config  the settings from nginx.conf; see init/config.lua
--   get     reads an nginx variable
--   bodies  reserves disk space for bodies (bodies.lua); nil if there is no limit
--   defer   runs a callback when the current request ends
-- @treturn table the functions below. Their `length` argument is the size of the body, or -1 if that is unknown.
function _M.new(deps)
    local config, get, bodies = deps.config, deps.get, deps.bodies
    -- Idle gRPC streams have no length and last for hours. They get a separate budget, so that they cannot starve file uploads.
    local reserve_sized = upload_memory.new(HTTP2_BUDGET, deps.defer)
    local reserve_unsized = upload_memory.new(HTTP2_BUDGET, deps.defer)
    local reserve_http3 = upload_memory.new(HTTP3_BUDGET, deps.defer)
    local self = {}

    --- Report whether a body is large enough for a wide window. The log phase is required, because it releases the reservation.
    local function needs_window(protocol, length)
        return (length < 0 or length > SMALL_BODY_BYTES) and config.log_phase
            and get("server_protocol") == protocol
    end

    local function gets_wide_window(route, profile, length)
        local reserve = length > 0 and reserve_sized or reserve_unsized
        return config.wide_copies[profile] and needs_window("HTTP/2.0", length)
            and reserve(namespace_of(route), window_for(length))
    end

    --- @treturn string|nil the suffix of the copy; nil for the route's usual location
    function self.choose_copy(host, route, length)
        local profile = route.profile or _M.DEFAULT_PROFILE
        -- This location already streams every body, so only the window is left to choose.
        if config.streaming[profile] then
            return gets_wide_window(route, profile, length) and "_wide" or nil
        end
        -- Buffer the body as usual if it is small or of unknown length, if the user has asked for buffering, if the location has no
        -- streaming copy, or if the body fits on the disk.
        if length <= SMALL_BODY_BYTES or route.mustBuffer or not config.streamed_copies[profile]
            or bodies:fits(host.name, length, route.maxBody, route.profile, route) then
            return nil
        end
        return gets_wide_window(route, profile, length) and "_wide" or "_streamed"
    end

    --- @treturn boolean false if the worker has no memory left for this streamed body
    function self.admit_streamed(route, length)
        if not (config.http3 and needs_window("HTTP/3.0", length)) then
            return true
        end
        -- Over HTTP/3, a GET seems to have a body until the end of its stream has arrived.
        return length < 0 and get("request_method") == "GET"
            or reserve_http3(namespace_of(route), window_for(length))
    end

    return self
end

return _M
