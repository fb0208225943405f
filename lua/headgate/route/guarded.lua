--- The slow path of routing, for requests that cannot go straight to a backend. request.lua handles all other requests itself.
-- A request takes this path if its route has filters or an IP allow-list, if its route is closed (it fails closed because of a
-- configuration error), or if its URL is ambiguous.
--
-- A URL such as /public/..;/admin is ambiguous: the gateway routes it as a path below /public, but some backends read it as /admin.
--
-- The entry point is the function at the end of this file. These terms and names occur throughout:
--   profile  a named nginx location, which all routes with the same nginx settings share
--   stamp    identifies the version of the configuration with which the request was routed
--   r        the request object that filters receive; see new_request
local OVERLOAD_RETRY_AFTER = require("headgate.overload.shedding").RETRY_AFTER
local admits = require("headgate.http.address_list").admits
local matched_identity = require "headgate.route.matched_identity"
local remove_session_cookies = require("headgate.pdk.credentials").remove_sessions
local span = require "headgate.ffi.span"

local _M = {}

local AMBIGUOUS_URL_BODY = "400 Bad Request: the URL can be read as one that has other access rules\n"
-- The first argument of remove_forged_headers says whether it may skip the headers that nginx.conf clears. Here it must remove them all.
local SKIP_NONE = false

--- Create the handler of the slow path.
-- @tparam table context the dependencies that all routing modules share; see request.lua
-- @tparam table deps
--   filters      runs the filters of a route; see filters.lua
--   backend      forwards a request; see backend.lua
--   ambiguity    detects URLs that could bypass access control; see protection/ambiguity.lua
--   clients      the IP allow-lists that the daemon has pushed
--   default_filter_location  the name of the nginx location that runs filters, and otherwise has the settings of "location /"; or nil
-- @treturn function function(host, route, captures, path, scheme, stamp, maybe_ambiguous). maybe_ambiguous is true if a backend might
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
    local send_error = responses.send_error -- function(status, reason, retry_after, r, body); the last three are optional
    local remove_forged_headers = context.headers.remove_forged
    local set_request_id = context.headers.set_request_id
    local find_header = context.headers.find
    local explain = context.explain -- records decisions for `headgate explain`; not set for real requests
    -- has_room(id) reports whether load shedding admits one more request for an upstream ID or a hostname. It is nil without load shedding.
    local has_room = context.shedding and context.shedding.admit_to_filters
    local filters = deps.filters
    local ambiguity = deps.ambiguity
    local forward = deps.backend.forward

    --- Reject a request that has passed the checks of its route, if a backend could interpret its URL as a path that needs other checks.
    -- Call this after ambiguity.examine(r), or after the request was rerouted. Returns true if the request was rejected.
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

    -- The functions of the routing phase that filters may call. Filters reach this table as r.phase.
    local router_functions = {
        ngx = ngx, get = get, set = context.variables.set, clients = deps.clients,
        answer = send_error, lack_backend = responses.reject_unavailable, reject_if_ambiguous = reject_if_ambiguous,
        redirect_to_https = responses.redirect_to_https, redirect_to_origin = responses.redirect_to_origin,
        forward = forward, divert = deps.backend.divert, write_head = context.headers.write,
        note = explain and explain.note,
    }

    local function new_request(host, route, captures, path, scheme, stamp)
        return {
            host = host, route = route, captures = captures, path = path,
            listener = scheme, -- "http", "https", or "forwarded" if trusted proxies are configured
            stamp = stamp, phase = router_functions, explaining = explain and true,
            -- The next two fields are set later. Listing them here also makes the table large enough for the fields that filters add.
            has_plain_headers = false, -- true if no request header needs special handling
            runner = false, -- the object that runs the filters
        }
    end

    --- Prepare the request for its filters, and redirect it internally to the profile that runs them.
    local function enter_filters(r, maybe_ambiguous)
        local route = r.route
        local route_filters = route.steps
        local has_snippets = route_filters.rules -- `rules` is the filter that runs converted nginx snippets
        if has_snippets and type(r.path) ~= "string" then -- snippets need Lua strings, not spans of nginx's memory
            r.path = tostring(r.path)
            span.make_strings(r.captures or {})
        end
        -- A new profile is missing from loaded_profiles until nginx has been reloaded. filters.begin fails if the route's filters cannot be
        -- built.
        local can_run_filters = loaded_profiles[route.profile] and filters.begin(r)
        if not can_run_filters then
            return send_error(503, "not-loaded")
        end
        set_request_id()
        -- The request was routed by an identity header, such as X-User, which the client may have forged. Save the client's value, so that
        -- it can be compared with the verified identity after authentication.
        if route.matched_identity then
            matched_identity.remember(r)
        end
        -- Remove forged forwarding headers, such as X-Real-IP. The ambiguity check and snippets need to know what the client has sent, so
        -- for them the removed values are saved in r.
        local save_values_in = (maybe_ambiguous or has_snippets) and r
        -- The result is false if a remaining header needs special handling, such as Upgrade.
        r.has_plain_headers = remove_forged_headers(SKIP_NONE, save_values_in)
        filters.enter(r) -- removes the headers that no filter may read
        -- If any route of this host has a login, no backend of the host may see the session cookie.
        local cookies_already_removed = r.sent_cookies -- filters.enter has done that if this route has the login itself
        if r.host.has_login and not cookies_already_removed then
            -- Keep the original Cookie header, because a snippet may still rewrite the request to a path that needs the login.
            r.sent_cookies = remove_session_cookies(find_header)
        end
        if maybe_ambiguous then
            ambiguity.examine(r) -- records the other interpretations of the URL, before a filter changes it
        end
        -- Choose the nginx location: the route's profile, or a modified "copy" of it. For example, the copy with the suffix "_streamed"
        -- streams large uploads instead of buffering them. choose_copy returns the suffix, or nil for the profile itself.
        local profile = route.profile
        local body_bytes = body_length()
        if body_bytes ~= 0 and uploads then
            r.location_copy = uploads.choose_copy(r.host, route, body_bytes)
            profile = profile .. (r.location_copy or "")
        end
        -- If the backend has a concurrency limit, the request must go to a copy that enforces the limit.
        local limiting_location = concurrency_limits and concurrency_limits.location_for_filters(route, profile, r.stamp)
        if limiting_location then
            return ngx.exec(limiting_location)
        end
        -- Shortcut: the request is in "location /". If the route's location has the same settings, and the request has no body, run the
        -- filters right here and save the internal redirect. run_early returns false if a filter needs the route's location after all.
        local has_default_settings = profile == deps.default_filter_location
        if has_default_settings and body_bytes == 0 then
            local finished = filters.run_early(r)
            if finished then
                return
            end
        end
        return ngx.exec("@" .. profile)
    end

    --- Let a filter serve a path that it owns, such as a login callback (own_paths.lua).
    local function serve_by_filter(r)
        set_request_id()
        local responded = filters.serve(r)
        if not responded then
            return send_error(503, "not-loaded")
        end
    end

    --- Respond if the route is closed, does not allow this client IP, or is a redirect. Returns true if a response was sent.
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
        if route.origin then -- the route redirects to an origin such as "https://other.test"
            responses.redirect_to_origin(route, captures, path)
            return true
        end
        return false
    end

    --- Report whether load shedding must reject the request, because too many requests are already waiting in filters. Requests are counted
    -- by the Service of the route's first backend, or by host if the route has no backend.
    local function is_overloaded(host, route)
        local backend = route.backend
        if not backend and route.backends then
            backend = route.backends[1]
        end
        local counted_under = backend or host.name
        return has_room and not has_room(counted_under)
    end

    return function(host, route, captures, path, scheme, stamp, maybe_ambiguous)
        -- A route may have to reject the requests of a broken neighbor. Suppose that the rule for /admin has a login, but cannot be
        -- served. Its requests then match the public route "/", which therefore gets /admin as a "deny prefix". route.closings lists
        -- those prefixes, and router:closing() reports whether the path has one of them.
        local has_deny_prefixes = route.closings
        if has_deny_prefixes and router:closing(route, path) then
            return send_error(503, "route-closed")
        end
        local has_filters = route.steps
        local is_served_by_filter = route.own -- for example, a login callback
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
            remove_forged_headers(SKIP_NONE, r) -- saves the removed values in r, for the ambiguity check
            local rejected = reject_if_ambiguous(ambiguity.examine(r)) -- examine() stores its verdict in r, and returns r
            if rejected then
                return
            end
        end
        return forward(host, route, captures, path, scheme, stamp)
    end
end

return _M
