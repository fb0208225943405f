--- Makes the concurrency limits of an upstream hold from the pod's point of view, by choosing among
-- the locations and pools that gateway/nginxconf/limited.go writes.
--
-- Most applications finish a request even if its client has left. So such a request is served in a
-- location that keeps waiting for the response, and it keeps counting against the limit.
--
-- Some servers, such as Apache prefork, also spend a thread on each idle connection. So a worker
-- that has used up its share of the limit sends further requests through a pool that keeps nothing.
--
-- Neither applies to HTTP/2 servers, which do cancel requests and have cheap idle connections.
local find = string.find

local _M = {}

local NONE = {}

local function speaks_http2(route)
    return route.pool and find(route.pool, "_grpc", 1, true)
end

--- @tparam table config see init/config.lua
-- @tparam table upstreams the pushed upstreams
-- @treturn table|nil nil if nginx.conf was written while no upstream had limits
function _M.new(config, upstreams)
    if not config.limited then
        return nil
    end
    local self = {}

    local function has_limits(id, stamp)
        local upstream = id and upstreams:get(id, stamp)
        return upstream and upstream.runtime.bounded
    end

    local function may_reach_limits(route, stamp)
        for _, id in ipairs(route.backends or NONE) do
            if has_limits(id, stamp) then
                return true
            end
        end
        for _, canary in ipairs(route.steps.canary and route.steps.canary.list or NONE) do
            if has_limits(canary.upstream, stamp) then
                return true
            end
        end
        return has_limits(route.backend, stamp)
    end

    --- Filters choose the backend inside the location, so all backends of their route count.
    -- @tparam string profile that of the route, or its copy (uploads.lua)
    -- @treturn string|nil the location for a route with filters; nil for its usual one
    function self.location_for_filters(route, profile, stamp)
        if not speaks_http2(route) and may_reach_limits(route, stamp) then
            return "@" .. profile .. "_limited"
        end
        return nil
    end

    --- @tparam string|nil profile nil for the default one
    -- @tparam number length of the request body
    -- @treturn string|nil the location for a request to an upstream with limits; nil for the usual
    function self.location(route, profile, length)
        if speaks_http2(route) then
            return nil
        elseif profile then
            return "@" .. profile .. "_limited"
        end
        -- nginx checks Content-Length only in "location /", so a body that is too large goes there.
        local too_large = config.default_body_limit > 0 and length > config.default_body_limit
        return not too_large and "@headgate_limited" or nil
    end

    --- @treturn string|nil the pool for a request whose connection must not be kept
    function self.pool(route)
        if not route.pool then
            return "limited_http"
        end
        return find(route.pool, "_https", 1, true) and "limited_https" or nil
    end

    return self
end

return _M
