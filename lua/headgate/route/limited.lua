--- Chooses the nginx location and the connection pool for a request to a Service with a concurrency limit. Counting requests is not enough
-- to protect a pod, for two reasons:
--
--   1. Most applications finish a request even if the client has left. So the request is served in a "_limited" location, which keeps
--      waiting for the response. The request then keeps counting against the limit. A Service opts out with cancel-abandoned.
--   2. Some servers, such as Apache prefork, also spend a thread on each idle connection. So the workers divide the limit among them. With
--      a limit of 100 and 32 workers, each keeps 3 connections alive, and sends further requests through a pool without keepalive.
--
-- HTTP/2 backends need neither measure, because they do cancel requests, and their idle connections are cheap.
local find = string.find

local _M = {}

local NONE = {}
-- The kernel's buffer for a socket takes a body of this size, and the close behind it.
local UNREAD_BODY_BYTES = 16 * 1024

-- route.pool identifies the connection pool by the backend's protocol. It is nil for plain HTTP/1.1.
-- nginx reaches HTTP/2 backends with its gRPC module, so their pools have "_grpc" in the name.
local function speaks_http2(route)
    return route.pool and find(route.pool, "_grpc", 1, true)
end

--- @treturn table|nil nil if nginx.conf was written while no upstream had limits
function _M.new(config, upstreams)
    if not config.limited then
        return nil
    end
    local self = {}

    local function waits_for_abandoned(id, config_version)
        local upstream = id and upstreams:get(id, config_version)
        return upstream and upstream.runtime.waits_for_abandoned
    end

    local function has_waiting_backend(route, config_version)
        for _, id in ipairs(route.backends or NONE) do
            if waits_for_abandoned(id, config_version) then
                return true
            end
        end
        local canaries = route.steps.canary and route.steps.canary.list or NONE
        for _, canary in ipairs(canaries) do
            if waits_for_abandoned(canary.upstream, config_version) then
                return true
            end
        end
        return waits_for_abandoned(route.backend, config_version)
    end

    --- The backend is not known yet, because the filters pick it after entering the location. So use the "_limited" copy if any backend of
    -- the route needs it.
    -- @treturn string|nil nil if the normal location should be used
    function self.location_for_filters(route, profile, config_version)
        if not speaks_http2(route) and has_waiting_backend(route, config_version) then
            return "@" .. profile .. "_limited"
        end
        return nil
    end

    --- "location /" enforces the default size limit for bodies, but its copies do not.
    function self.exceeds_default_limit(length)
        return config.default_body_limit > 0 and length > config.default_body_limit
    end

    --- Report whether a buffered body must be read while its request waits in a queue. An HTTP/1 client's close cannot pass its unread
    -- body, so the request would stay in the queue after the client has left.
    function self.reads_body_in_queue(runtime, length, get)
        local may_hide_close = length < 0 or length > UNREAD_BODY_BYTES
        return may_hide_close and runtime.admission.queue_size > 0 and find(get("server_protocol"), "^HTTP/1") ~= nil
    end

    --- A request without filters has no location yet. It reads its body in one that has the route's limits for bodies.
    -- @treturn string|nil nil if nginx.conf lacks the profile, or if "location /" streams bodies
    function self.location_for_waiting(profile)
        local has_location = config.profiles[profile] or not profile and not config.default_streams
        if not has_location then
            return nil
        end
        return "@" .. (profile or "headgate") .. "_waiting"
    end

    --- The request's backend must have been picked, and wait for abandoned requests.
    -- @tparam string|nil profile the name of the route's normal location; nil for "location /"
    -- @treturn string|nil nil if the normal location should be used
    function self.location(route, profile, length)
        if speaks_http2(route) then
            return nil
        elseif profile then
            return "@" .. profile .. "_limited"
        end
        if self.exceeds_default_limit(length) then -- nginx rejects it in "location /"
            return nil
        end
        return "@headgate_limited"
    end

    --- Choose the pool without keepalive for a connection that must be closed after the request.
    -- @treturn string|nil nil if the protocol is neither HTTP nor HTTPS, and so has no such pool
    function self.pool(route)
        if not route.pool then
            return "unkept_http"
        end
        if find(route.pool, "_https", 1, true) then
            return "unkept_https"
        end
        return nil
    end

    return self
end

return _M
