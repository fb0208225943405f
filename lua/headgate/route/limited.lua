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

    --- The request's backend must have been picked, and wait for abandoned requests.
    -- @tparam string|nil profile the name of the route's normal location; nil for "location /"
    -- @treturn string|nil nil if the normal location should be used
    function self.location(route, profile, length)
        if speaks_http2(route) then
            return nil
        elseif profile then
            return "@" .. profile .. "_limited"
        end
        -- "location /" enforces the default size limit for bodies, but its "_limited" copy does not. So leave a body that is too large in
        -- "location /", where nginx rejects it.
        local too_large = config.default_body_limit > 0 and length > config.default_body_limit
        if too_large then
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
