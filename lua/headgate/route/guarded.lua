--- Serves the requests that cannot go straight to a backend: their route is closed, has filters or
-- an address list, or their URL is ambiguous. request.lua keeps all other requests away from here.
local OVERLOAD_RETRY = require("headgate.overload.shedding").RETRY_AFTER
local admits = require("headgate.http.address_list").admits
local matched_identity = require "headgate.route.matched_identity"
local remove_sessions = require("headgate.pdk.credentials").remove_sessions
local span = require "headgate.ffi.span"

local _M = {}

local AMBIGUOUS = "400 Bad Request: the URL can be read as one that has other access rules\n"

--- @tparam table context see request.lua
-- @tparam table o
--   filters      see filters.lua
--   backend      see backend.lua
--   ambiguity    see protection/ambiguity.lua
--   clients      the pushed address lists
--   plain_steps  the profile whose early filters may run in the router's phase, or nil
-- @treturn function function(host, route, captures, path, scheme, stamp, doubtful). doubtful is
--   true if a backend might read the URL as one with other checks.
function _M.new(context, o)
    local ngx = context.ngx
    local get = context.variables.get
    local body_length = context.variables.body
    local profiles = context.config.profiles
    local limited = context.limited
    local uploads = context.uploads
    local router = context.router
    local responses = context.responses
    local answer = responses.answer
    local remove_forged = context.headers.remove_forged
    local set_request_id = context.headers.set_request_id
    local find_header = context.headers.find
    local explain = context.explain
    local has_room = context.shedding and context.shedding.admit_to_filters
    local filters = o.filters
    local ambiguity = o.ambiguity
    local forward = o.backend.forward

    --- Refuse a request that has passed the checks of its route, if a backend could take it for one
    -- that needs others.
    -- @tparam table r for which ambiguity.judge() has run, or that was rerouted
    local function ambiguous(r)
        local why = ambiguity.refusal(r)
        if not why then
            return false
        elseif explain then
            explain.ambiguous(why)
        end
        answer(400, "ambiguous-url", nil, nil, AMBIGUOUS)
        return true
    end

    -- What filters.lua and the PDK use of this phase, as r.phase.
    local phase = {
        ngx = ngx, get = get, set = context.variables.set, clients = o.clients,
        answer = answer, lack_backend = responses.lack_backend, ambiguous = ambiguous,
        redirected = responses.redirected, elsewhere = responses.elsewhere,
        forward = forward, divert = o.backend.divert, write_head = context.headers.write,
        note = explain and explain.note,
    }

    local function new_request(host, route, captures, path, scheme, stamp)
        return {
            host = host, route = route, captures = captures, path = path, listener = scheme,
            stamp = stamp, phase = phase, explaining = explain and true,
            usual = false, runner = false, -- with these, the table has room for those of filters
        }
    end

    --- Go on in the route's profile, which runs the filters. No other location may serve the route,
    -- except "location /" where it differs only by phases that the request does not need.
    local function enter_filters(r, doubtful)
        local route = r.route
        if route.steps.rules and type(r.path) ~= "string" then -- snippets work on strings
            r.path = tostring(r.path)
            span.make_strings(r.captures or {})
        end
        if not profiles[route.profile] or not filters.begin(r) then
            return answer(503, "not-loaded")
        end
        set_request_id()
        if route.matched_identity then
            matched_identity.remember(r)
        end
        r.usual = remove_forged(false, (doubtful or route.steps.rules) and r)
        filters.enter(r)
        if r.host.has_login and not r.sent_cookies then
            r.sent_cookies = remove_sessions(find_header) -- a snippet may rewrite to a login's path
        end
        if doubtful then
            ambiguity.judge(r) -- before a filter changes the request
        end
        local profile = route.profile
        local length = body_length()
        if length ~= 0 and uploads then
            r.location_copy = uploads.choose_copy(r.host, route, length)
            profile = profile .. (r.location_copy or "")
        end
        local location = limited and limited.location_for_filters(route, profile, r.stamp)
        if location then
            return ngx.exec(location)
        end
        if profile == o.plain_steps and length == 0 and filters.run_early(r) then
            return
        end
        return ngx.exec("@" .. profile)
    end

    --- Let a filter answer a request for one of its own paths (own_paths.lua).
    local function enter_own_path(r)
        set_request_id()
        if not filters.serve(r) then
            return answer(503, "not-loaded")
        end
    end

    --- Answer if the route is closed, refuses this client, or redirects.
    local function answered(route, captures, path, stamp)
        if route.unavailable == true then
            if route.rest then
                answer(404, "no-route")
            else
                answer(route.invalid and 500 or 503, "route-closed")
            end
            return true
        end
        if route.clients then
            local list = o.clients:get(route.clients, stamp)
            if not list or not admits(list, get("binary_remote_addr")) then
                answer(list and 403 or 503, list and "ip-denied" or "not-loaded")
                return true
            end
        end
        if route.origin then
            responses.elsewhere(route, captures, path)
            return true
        end
        return false
    end

    --- Do too many requests of this route's Service already wait in filters?
    local function overloaded(host, route)
        local backend = route.backend or route.backends and route.backends[1]
        return has_room and not has_room(backend or host.name)
    end

    return function(host, route, captures, path, scheme, stamp, doubtful)
        if route.closings and router:closing(route, path) then
            return answer(503, "route-closed")
        elseif (route.steps or route.own) and overloaded(host, route) then
            return answer(503, "overloaded", OVERLOAD_RETRY)
        elseif route.steps then
            return enter_filters(new_request(host, route, captures, path, scheme, stamp), doubtful)
        elseif route.own then
            return enter_own_path(new_request(host, route, captures, path, scheme, stamp))
        elseif answered(route, captures, path, stamp) then
            return
        end
        if host.has_login then
            remove_sessions(find_header)
        end
        if doubtful then
            local r = new_request(host, route, captures, path, scheme, stamp)
            remove_forged(false, r)
            if ambiguous(ambiguity.judge(r)) then
                return
            end
        end
        return forward(host, route, captures, path, scheme, stamp)
    end
end

return _M
