--- The slow path of routing, for requests that cannot go straight to a backend. A request takes this path if its route has filters or an IP
-- allow-list, if its route is closed (it fails closed because of a configuration error), or if its URL is ambiguous.
--
-- A URL such as /public/..;/admin is ambiguous: the gateway routes it as a path below /public, but some backends read it as /admin.
local OVERLOAD_RETRY_AFTER = require("headgate.overload.shedding").RETRY_AFTER
local admits = require("headgate.http.address_list").admits
local matched_identity = require "headgate.route.matched_identity"
local remove_session_cookies = require("headgate.pdk.credentials").remove_sessions
local span = require "headgate.ffi.span"

local _M = {}

local AMBIGUOUS_URL_BODY = "400 Bad Request: the URL is ambiguous, and could match a path with different access rules\n"
local SKIP_NONE = false

--- @treturn function function(host, route, captures, path, scheme, stamp, maybe_ambiguous). maybe_ambiguous is true if a backend might
--   interpret the URL as a path with other access checks.
function _M.new(context, deps)
    local ngx = context.ngx
    local get = context.variables.get
    local body_length = context.variables.body_length
    local loaded_profiles = context.config.profiles
    local concurrency_limits = context.limited
    local uploads = context.uploads
    local router = context.router
    local responses = context.responses
    local send_error = responses.send_error
    local remove_forged_headers = context.headers.remove_forged
    local set_request_id = context.headers.set_request_id
    local find_header = context.headers.find
    local explain = context.explain
    local has_room = context.shedding and context.shedding.admit_to_filters
    local isolate_login = context.isolate_login
    local filters = deps.filters
    local ambiguity = deps.ambiguity
    local forward = deps.backend.forward

    --- Call this after ambiguity.examine(r), or after the request was rerouted. Returns true if the request was rejected.
    local function reject_if_ambiguous(r)
        local reason = ambiguity.rejection_reason(r)
        if not reason then
            return false
        elseif explain then
            explain.ambiguous(reason)
        end
        send_error(400, "ambiguous-url", nil, nil, AMBIGUOUS_URL_BODY)
        return true
    end

    -- Filters reach this table as r.phase.
    local router_functions = {
        ngx = ngx, get = get, set = context.variables.set, clients = deps.clients,
        answer = send_error, lack_backend = responses.reject_unavailable, reject_if_ambiguous = reject_if_ambiguous,
        redirect_to_https = responses.redirect_to_https, redirect_to_origin = responses.redirect_to_origin,
        forward = forward, divert = deps.backend.divert, await_admission = deps.backend.await_admission,
        note = explain and explain.note,
        isolate_login = isolate_login and function(route) isolate_login(route, context.handover.upstream()) end,
    }

    local function new_request(host, route, captures, path, scheme, stamp)
        return {
            host = host, route = route, captures = captures, path = path,
            listener = scheme,
            stamp = stamp, phase = router_functions, explaining = explain and true,
            -- The next two fields are set later. Listing them here also makes the table large enough for the fields that filters add.
            lacks_upgrade = false,
            runner = false,
        }
    end

    local function enter_filters(r, maybe_ambiguous)
        local route = r.route
        local route_filters = route.steps
        local has_snippets = route_filters.rules -- `rules` is the filter that runs converted nginx snippets
        if has_snippets and type(r.path) ~= "string" then -- snippets need Lua strings, not spans of nginx's memory
            r.path = tostring(r.path)
            span.make_strings(r.captures or {})
        end
        -- A new profile is missing from loaded_profiles until nginx has been reloaded.
        local can_run_filters = loaded_profiles[route.profile] and filters.begin(r)
        if not can_run_filters then
            return send_error(503, "not-loaded")
        end
        set_request_id()
        if route.matched_identity then
            matched_identity.remember(r)
        end
        -- The ambiguity check and snippets need to know what the client has sent, so for them the removed values are saved in r.
        local save_values_in = (maybe_ambiguous or has_snippets) and r
        r.lacks_upgrade = remove_forged_headers(SKIP_NONE, save_values_in)
        filters.enter(r)
        -- If any route of this host has a login, no backend of the host may see the session cookie.
        local cookies_already_removed = r.sent_cookies -- filters.enter has done that if this route has the login itself
        if r.host.has_login and not cookies_already_removed then
            -- Keep the original Cookie header, because a snippet may still rewrite the request to a path that needs the login.
            r.sent_cookies = remove_session_cookies(find_header)
        end
        if maybe_ambiguous then
            ambiguity.examine(r)
        end
        local profile = route.profile
        local body_bytes = body_length()
        if body_bytes ~= 0 and uploads then
            r.location_copy = uploads.choose_copy(r.host, route, body_bytes)
            profile = profile .. (r.location_copy or "")
        end
        local limiting_location = concurrency_limits and concurrency_limits.location_for_filters(route, profile, r.stamp)
        if limiting_location then
            return ngx.exec(limiting_location)
        end
        -- Shortcut: the request is in "location /". If the route's location has the same settings, and the request has no body, run the
        -- filters right here and save the internal redirect.
        local has_default_settings = profile == deps.default_filter_location
        if has_default_settings and body_bytes == 0 then
            local finished = filters.run_early(r)
            if finished then
                return
            end
        end
        return ngx.exec("@" .. profile)
    end

    local function serve_by_filter(r)
        set_request_id()
        local responded = filters.serve(r)
        if not responded then
            return send_error(503, "not-loaded")
        end
    end

    --- Returns true if a response was sent.
    local function respond_without_backend(route, captures, path, stamp)
        -- Compare with true, because a working route with an allow-list has the string "guarded" in this field.
        local is_closed = route.unavailable == true
        if is_closed then
            -- The host's fallback route gets the requests that match no path. It has no backend, so for this route, "closed" means 404.
            local is_fallback_route = route.rest
            if is_fallback_route then
                send_error(404, "no-route")
            else
                -- Gateway API requires 500 for an invalid route. An Ingress gets 503.
                send_error(route.invalid and 500 or 503, "route-closed")
            end
            return true
        end
        local allow_list_name = route.clients
        if allow_list_name then
            local allow_list = deps.clients:get(allow_list_name, stamp)
            if not allow_list then
                send_error(503, "not-loaded")
                return true
            elseif not admits(allow_list, get("binary_remote_addr")) then
                send_error(403, "ip-denied")
                return true
            end
        end
        if route.origin then
            responses.redirect_to_origin(route, captures, path)
            return true
        end
        return false
    end

    --- Requests are counted by the Service of the route's first backend, or by host if the route has no backend.
    local function is_overloaded(host, route)
        local backend = route.backend
        if not backend and route.backends then
            backend = route.backends[1]
        end
        local counted_under = backend or host.name
        return has_room and not has_room(counted_under)
    end

    return function(host, route, captures, path, scheme, stamp, maybe_ambiguous)
        -- A route may have to reject the requests of a broken neighbor. Suppose that the rule for /admin has a login, but cannot be served.
        -- Its requests then match the public route "/", which therefore gets /admin as a "deny prefix".
        local has_deny_prefixes = route.closings
        if has_deny_prefixes and router:closing(route, path) then
            return send_error(503, "route-closed")
        end
        local has_filters = route.steps
        local is_served_by_filter = route.own
        if (has_filters or is_served_by_filter) and is_overloaded(host, route) then
            return send_error(503, "overloaded", OVERLOAD_RETRY_AFTER)
        end
        if has_filters then
            return enter_filters(new_request(host, route, captures, path, scheme, stamp), maybe_ambiguous)
        elseif is_served_by_filter then
            return serve_by_filter(new_request(host, route, captures, path, scheme, stamp))
        end
        local responded = respond_without_backend(route, captures, path, stamp)
        if responded then
            return
        end
        if host.has_login then -- another route of the host has a login, and this backend must not see its session cookie
            remove_session_cookies(find_header)
        end
        if maybe_ambiguous then
            local r = new_request(host, route, captures, path, scheme, stamp)
            remove_forged_headers(SKIP_NONE, r)
            local rejected = reject_if_ambiguous(ambiguity.examine(r))
            if rejected then
                return
            end
        end
        return forward(host, route, captures, path, scheme, stamp)
    end
end

return _M
