--- The last step of routing. It stores the request's destination in nginx variables for proxy_pass and the balancer.
-- Then it moves the request to the nginx location of its profile, which is a set of buffer, protocol and TLS settings.
local DEFAULT_PROFILE = require("headgate.route.uploads").DEFAULT_PROFILE
local pool_for = require("headgate.upstream.keepalive_pools").for_profile

local find = string.find
local gsub = string.gsub

local _M = {}

local function proxy_pass_argument(pool, target)
    return target and pool .. target or pool
end

function _M.new(context)
    local ngx = context.ngx
    local var = ngx.var
    local get = context.variables.get
    local set = context.variables.set
    local body_length = context.variables.body_length
    local limited = context.limited
    local loaded_profiles = context.config.profiles
    local has_access_log = context.config.access_log
    local handover = context.handover
    local isolate_login = context.isolate_login
    local send_error = context.responses.send_error

    local function expand_host(text)
        if not find(text, "$", 1, true) then
            return text
        end
        return (gsub(text, "%$host", function() return get("host") end))
    end

    --- Dispatch the current request. If this function does not move it to another location, the current location proxies it.
    -- @tparam table route the matched route; `route.profile` is nil for the default profile
    -- @tparam table upstream the chosen backend; `upstream.runtime` is its load-balancing state
    -- @tparam string upstream_id the ID of that upstream
    -- @tparam string|nil target the path and query for the backend; nil lets nginx build them
    -- @tparam table|nil r the request object of the route's filters; nil if the route has no filters
    -- @tparam string|nil backend_settings the encoded backend settings, such as timeouts and retries; see route_policy.lua
    -- @tparam boolean|nil single_use true if the backend connection must not be reused
    -- @tparam string|nil location_suffix selects a copy of the location that streams the body; see uploads.lua
    return function(route, upstream, upstream_id, target, r, backend_settings, single_use, location_suffix)
        handover.set_upstream(upstream_id)
        if has_access_log then
            set("headgate_upstream", upstream_id)
        end
        if backend_settings then -- nginx.conf and the balancer call these settings a "policy"
            set("headgate_policy", backend_settings)
            upstream.runtime.policies = true -- tells the balancer that it must read $headgate_policy for this upstream
        end
        if route.pool and find(route.pool, "grpc", 1, true) then
            upstream.runtime.serves_grpc = true
        end
        if route.cookiePath then
            var.headgate_cookie_path = route.cookiePath
        end
        if route.peerHost then
            var.headgate_peer_host = expand_host(route.peerHost)
        end
        local profile = route.profile
        -- A request with filters (`r` is set) has moved to its profile's location before the filters ran.
        local already_in_location = r
        -- Right after a reload, a route may still name a profile that nginx.conf does not have any more. Use the default profile then.
        local profile_is_missing = profile and not already_in_location and not loaded_profiles[profile]
        if profile_is_missing then
            -- A route with another backend protocol has a connection pool of its own, such as "_grpc". The default profile cannot serve it.
            if route.pool then
                return send_error(503, "not-loaded")
            end
            profile = nil
        end
        -- An upstream with a concurrency limit may need a connection pool without keepalive, and a special location.
        local has_limits = limited and upstream.runtime.has_concurrency_limit
        local single_use_pool = has_limits and single_use and limited.pool(route)
        local pool = single_use_pool or pool_for(upstream, route.pool)
        set("hg_pool", proxy_pass_argument(pool, target))
        if already_in_location then
            return -- The filters may still change the pool and the headers, so filters.lua isolates a login.
        end
        if isolate_login then
            isolate_login(route, upstream_id)
        end
        if location_suffix then
            profile = (profile or DEFAULT_PROFILE) .. location_suffix
        end
        local location = has_limits and upstream.runtime.waits_for_abandoned and limited.location(route, profile, body_length())
        if not location and profile then
            location = "@" .. profile
        end
        if location then
            return ngx.exec(location)
        end
    end
end

return _M
