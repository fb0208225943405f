--- The last step of the router's phase. It writes down where a request goes, for proxy_pass and for
-- the balancer, and moves the request to the location of its profile.
local DEFAULT_PROFILE = require("headgate.route.uploads").DEFAULT_PROFILE
local pool_for = require("headgate.upstream.balancer").pool

local find = string.find
local gsub = string.gsub

local _M = {}

--- The argument of proxy_pass: the pool, and perhaps the target of the request.
local function proxy_pass(pool, target)
    return target and pool .. target or pool
end

--- @tparam table context see request.lua
-- @treturn function function(route, upstream, id, target, r, policy, single_use, copy)
function _M.new(context)
    local ngx = context.ngx
    local var = ngx.var
    local get = context.variables.get
    local set = context.variables.set
    local body_length = context.variables.body
    local limited = context.limited
    local profiles = context.config.profiles
    local has_access_log = context.config.access_log
    local handover = context.handover
    local answer = context.responses.answer

    --- The Host header for peers, with $host filled in.
    local function peer_host(text)
        if not find(text, "$", 1, true) then
            return text
        end
        return (gsub(text, "%$host", function() return get("host") end))
    end

    --- @tparam string|nil target of the request to the peer, where nginx would write another one
    -- @tparam string|nil policy see balancer.lua
    -- @tparam boolean|nil single_use the connection to the peer must not be kept
    -- @tparam string|nil copy see uploads.lua
    return function(route, upstream, id, target, r, policy, single_use, copy)
        handover.give(id)
        if has_access_log then
            set("headgate_upstream", id)
        end
        if policy then
            set("headgate_policy", policy)
            upstream.runtime.policies = true
        end
        if route.cookiePath then
            var.headgate_cookie_path = route.cookiePath
        end
        if route.peerHost then
            var.headgate_peer_host = peer_host(route.peerHost)
        end
        local profile = route.profile
        -- A profile may be missing between a reload and the push that follows it: the default one
        -- serves then, if it speaks the same protocol.
        if profile and not r and not profiles[profile] then
            if route.pool then
                return answer(503, "not-loaded")
            end
            profile = nil
        end
        local has_limits = limited and upstream.runtime.bounded
        local pool = has_limits and single_use and limited.pool(route)
            or pool_for(upstream, route.pool)
        set("hg_pool", proxy_pass(pool, target))
        if r then
            return -- a request with filters is in its location already
        end
        if copy then
            profile = (profile or DEFAULT_PROFILE) .. copy
        end
        local location = has_limits and limited.location(route, profile, body_length())
            or profile and "@" .. profile
        if location then
            return ngx.exec(location)
        end
    end
end

return _M
