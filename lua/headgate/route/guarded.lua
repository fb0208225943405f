--- The slow path of routing, for requests that cannot go straight to a backend. Their route has filters or an IP allow-list, is closed
-- (it fails closed because of a configuration error), or their URL is ambiguous. request.lua handles all other requests itself.
--
-- These fields of a route are used here:
--   steps        the configuration of its filters, by name; steps.rules holds its nginx snippets
--   profile      the name of the nginx location that serves it
--   unavailable  true if it is closed
--   rest         true for the fallback route, which gets the requests that match no rule
--   clients      the name of its IP allow-list
--   origin       the origin to which it redirects
--   own          the filter that serves this path itself
--   closings     path prefixes that it must reject, because another rule protects them
--
-- host.has_login is true if browsers send a login's session cookie to the host. Backends must not see that cookie.
--
-- `r` is the request object that filters receive; see new_request below. A URL such as /public/..;/admin is ambiguous: the gateway
-- routes it as a path below /public, but some backends read it as /admin.
local OVERLOAD_RETRY = require("headgate.overload.shedding").RETRY_AFTER
local admits = require("headgate.http.address_list").admits
local matched_identity = require "headgate.route.matched_identity"
local remove_sessions = require("headgate.pdk.credentials").remove_sessions
local span = require "headgate.ffi.span"

local _M = {}

local AMBIGUOUS = "400 Bad Request: the URL can be read as one that has other access rules\n"

--- @tparam table context the dependencies that all routing modules share; see request.lua
-- @tparam table deps
--   filters      runs the filters of a route; see filters.lua
--   backend      forwards a request; see backend.lua
--   ambiguity    detects URLs that could bypass access control; see protection/ambiguity.lua
--   clients      the IP allow-lists that the daemon has pushed
--   plain_steps  the profile whose simple filters may run without a change of location, or nil
-- @treturn function function(host, route, captures, path, scheme, stamp, maybe_ambiguous). stamp identifies the version of the
--   configuration. maybe_ambiguous is true if a backend might interpret the URL as a path with other access checks.
function _M.new(context, deps)
    local ngx = context.ngx
    local get = context.variables.get
    local body_length = context.variables.body_length
    local profiles = context.config.profiles
    local concurrency_limits = context.limited
    local uploads = context.uploads
    local router = context.router
    local responses = context.responses
    local respond = responses.send_error -- function(status, reason, retry_after, r, body); the last three are optional
    local remove_forged = context.headers.remove_forged
    local set_request_id = context.headers.set_request_id
    local find_header = context.headers.find
    local explain = context.explain -- records decisions for `headgate explain`; not set for real requests
    local has_room = context.shedding and context.shedding.admit_to_filters
    local filters = deps.filters
    local ambiguity = deps.ambiguity
    local forward = deps.backend.forward

    --- Reject a request that has passed the checks of its route, if a backend could interpret its URL as a path that needs other checks.
    -- Call this after ambiguity.judge(r), or after the request was rerouted. Returns true if the request was rejected.
    local function reject_if_ambiguous(r)
        local reason = ambiguity.refusal(r)
        if not reason then
            return false
        elseif explain then
            explain.ambiguous(reason)
        end
        respond(400, "ambiguous-url", nil, nil, AMBIGUOUS)
        return true
    end

    -- filters.lua and the plugin API (pdk) reach these functions as r.phase.
    local phase = {
        ngx = ngx, get = get, set = context.variables.set, clients = deps.clients,
        answer = respond, lack_backend = responses.reject_unavailable, ambiguous = reject_if_ambiguous,
        redirect_to_https = responses.redirect_to_https, redirect_to_origin = responses.redirect_to_origin,
        forward = forward, divert = deps.backend.divert, write_head = context.headers.write,
        note = explain and explain.note,
    }

    local function new_request(host, route, captures, path, scheme, stamp)
        return {
            host = host, route = route, captures = captures, path = path, listener = scheme,
            stamp = stamp, phase = phase, explaining = explain and true,
            -- These two are set later. Reserving them now also makes the table large enough for the fields that filters add.
            has_plain_headers = false, -- true if no request header needs special handling
            runner = false, -- the object that runs the filters
        }
    end

    --- Move the request to the nginx location that runs the route's filters. As a shortcut, the request stays in "location /" if
    -- the route's location differs only by Lua phases that this request does not need.
    local function enter_filters(r, maybe_ambiguous)
        local route = r.route
        if route.steps.rules and type(r.path) ~= "string" then -- snippets need Lua strings, not spans of nginx's memory
            r.path = tostring(r.path)
            span.make_strings(r.captures or {})
        end
        local can_run_filters = profiles[route.profile] and filters.begin(r)
        if not can_run_filters then
            return respond(503, "not-loaded")
        end
        set_request_id()
        -- The route was selected by an identity header. Save the client's value, so that it can be verified after the checks.
        if route.matched_identity then
            matched_identity.remember(r)
        end
        -- Remove forged forwarding headers. Passing r saves their values for the ambiguity check and for snippets.
        -- The result is true if no header needs special handling, such as Upgrade.
        local needs_original_values = maybe_ambiguous or route.steps.rules
        r.has_plain_headers = remove_forged(false, needs_original_values and r) -- false: nginx.conf does not clear them here
        filters.enter(r)
        if r.host.has_login and not r.sent_cookies then
            -- Save the original Cookie header, because a snippet may rewrite the request to a path that needs the login.
            r.sent_cookies = remove_sessions(find_header)
        end
        if maybe_ambiguous then
            ambiguity.judge(r) -- records the other interpretations of the URL, before a filter changes it
        end
        -- Choose the location. Each profile may have a copy that streams large bodies, and a copy for concurrency limits.
        local profile = route.profile
        local length = body_length()
        if length ~= 0 and uploads then
            r.location_copy = uploads.choose_copy(r.host, route, length)
            profile = profile .. (r.location_copy or "")
        end
        local location = concurrency_limits and concurrency_limits.location_for_filters(route, profile, r.stamp)
        if location then
            return ngx.exec(location)
        end
        -- Try the shortcut: run the filters here. That works for a request without a body, if no filter needs a later phase.
        if profile == deps.plain_steps and length == 0 then
            local finished = filters.run_early(r)
            if finished then
                return
            end
        end
        return ngx.exec("@" .. profile)
    end

    --- Let a filter serve a path that it owns, such as a login callback (own_paths.lua).
    local function enter_own_path(r)
        set_request_id()
        local responded = filters.serve(r)
        if not responded then
            return respond(503, "not-loaded")
        end
    end

    --- Respond if the route is closed, does not allow this client IP, or is a redirect. Returns true if a response was sent.
    local function respond_without_backend(route, captures, path, stamp)
        if route.unavailable == true then
            if route.rest then
                respond(404, "no-route")
            else
                -- Gateway API requires 500 for an invalid route. An Ingress gets 503.
                respond(route.invalid and 500 or 503, "route-closed")
            end
            return true
        end
        if route.clients then
            local list = deps.clients:get(route.clients, stamp)
            if not list then
                respond(503, "not-loaded")
                return true
            elseif not admits(list, get("binary_remote_addr")) then
                respond(403, "ip-denied")
                return true
            end
        end
        if route.origin then
            responses.redirect_to_origin(route, captures, path)
            return true
        end
        return false
    end

    --- Do too many requests of this route's Service already wait in filters?
    local function is_overloaded(host, route)
        local backend = route.backend
        if not backend and route.backends then
            backend = route.backends[1]
        end
        return has_room and not has_room(backend or host.name)
    end

    return function(host, route, captures, path, scheme, stamp, maybe_ambiguous)
        if route.closings and router:closing(route, path) then
            return respond(503, "route-closed")
        end
        local runs_filters = route.steps or route.own
        if runs_filters and is_overloaded(host, route) then
            return respond(503, "overloaded", OVERLOAD_RETRY)
        elseif route.steps then
            return enter_filters(new_request(host, route, captures, path, scheme, stamp), maybe_ambiguous)
        elseif route.own then
            return enter_own_path(new_request(host, route, captures, path, scheme, stamp))
        end
        local responded = respond_without_backend(route, captures, path, stamp)
        if responded then
            return
        end
        if host.has_login then
            remove_sessions(find_header)
        end
        if maybe_ambiguous then
            local r = new_request(host, route, captures, path, scheme, stamp)
            remove_forged(false, r)
            local rejected = reject_if_ambiguous(ambiguity.judge(r)) -- judge() stores its verdict in r, and returns r
            if rejected then
                return
            end
        end
        return forward(host, route, captures, path, scheme, stamp)
    end
end

return _M
