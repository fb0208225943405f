--- The control flow of the interpreter for nginx configuration snippets (model.Program in Go). As in nginx, a request `r` passes through
-- three stages. Each runs "actions", which are directives such as set, if, return and rewrite:
--   1. program.server, the actions at the level of the server block.
--   2. The snippet's location blocks that match the path.
--   3. program.paths, the block that stands for the location of the Ingress rule itself.
--
-- The functions use these names:
--   conf.program  the compiled snippet
--   scope         one nginx block of the snippet
--   state         r.snippet, the interpreter's state for the request. Every rewrite sets state.needs_route_lookup, because the new path
--                 may belong to another route.
-- A function that can send a response returns true if it did.
local access = require "headgate.filter.snippet.access"
local actions = require "headgate.filter.snippet.actions"
local encode = require("headgate.pdk.text").encode
local scopes = require "headgate.filter.snippet.scopes"
local variables = require "headgate.filter.snippet.variables"

local find, match, sub = string.find, string.match, string.sub

local _M = {}

local EMPTY = {}
-- A route names the Kubernetes object that defines it as { kind, namespace, name, ... }. On a route with filters, such as the request's own
-- route, that list is route.made_by. Other routes may have it as route.source.
local NAMESPACE, NAME = 2, 3
local FOUND, BAD_REQUEST, NOT_FOUND, SERVER_ERROR = 302, 400, 404, 500
local REDIRECTS = { [301] = true, [302] = true, [303] = true, [307] = true, [308] = true }
-- How often a request may run through the locations, if rewrites keep changing its path. nginx has the same limit.
local MAX_LOOKUPS = 10

local function not_found(r, why)
    r:note(why)
    return r:answer(NOT_FOUND, "no-route")
end

local function enter_scope(r, scope)
    local state = r.snippet
    state.scope = scope
    -- As in nginx, only a rewrite or an error page can lead to a location that is marked `internal`.
    if scope.internal and not state.is_internal_request then
        return not_found(r, "the path is internal")
    end
    local outcome = actions.run(r, scope)
    if outcome == "break" then
        -- `break` makes the rewritten path final: there is no new route lookup, and the annotation rewrite-target no longer applies.
        state.needs_route_lookup = false
        r.keeps_path = true
    end
    return outcome
end

--- Run all locations that match the path, the best match first. nginx would run only the best match. Here, the others run too, so that a
-- location with proxy_pass cannot hide the deny rule of another location that matches the same path.
-- @treturn boolean true if a response was sent
-- @treturn table|nil the scope of the best match; nil if no location matches, or if a location has rewritten the path
local function enter_locations(conf, r)
    local state = r.snippet
    local best_match_scope
    local function matches(path, pattern)
        local groups = variables.match(r, path, pattern)
        state.groups = groups or state.groups -- the captures $1 to $9 keep their values if the regex does not match
        return groups
    end
    for location in scopes.locations(conf, r.path, matches, r.loose) do
        local outcome = enter_scope(r, location)
        if outcome == true then
            return true
        elseif state.needs_route_lookup then
            return false
        end
        local list = access.list_for_method(r, location) or location.own_access
        if not location.proxies then
            -- Without proxy_pass, the request ends here, with 403 if the client is denied and otherwise with 404. The route's access checks
            -- will not run. So if the location has no list of its own, check the one that it inherits, location.access.
            return access.reject_if_denied(r, list or location.access)
                or not_found(r, "the location of this path has no backend")
        end
        best_match_scope = best_match_scope or state.scope -- state.scope is the location, or an `if` block within it that has matched
        if list then -- the list is checked later, with the route's access checks
            state.pending_access_lists[#state.pending_access_lists + 1] = list
        end
    end
    return false, best_match_scope
end

local function run_locations_and_paths(conf, r)
    local state, program = r.snippet, conf.program
    local responded, location_scope
    if program.server.locations or program.paths.locations then
        responded, location_scope = enter_locations(conf, r)
    end
    if responded then
        return true
    end
    if state.needs_route_lookup then -- a location has rewritten the path, so the caller must look the route up again
        return nil
    end
    state.groups = r.captures or state.groups -- $1 and so on refer to the route's own regex, if it has one
    local outcome = enter_scope(r, program.paths)
    -- A route with the annotation rewrite-target (route.rewrite) keeps a rewritten request, as long as the route's regex still matches.
    -- For example, the route "/app/(.*)" keeps a request that its snippet rewrites from /app/old to /app/new. The reason is that the
    -- annotation acts like one more rewrite after the snippet, with the flag `break`. If the snippet's own rewrite has `last` or `break`,
    -- that further rewrite is never reached.
    local rewritten_without_flag = state.needs_route_lookup and not outcome
    if rewritten_without_flag and r.route.rewrite then
        local still_matches = r:recapture()
        state.needs_route_lookup = not still_matches
    end
    state.scope = location_scope or state.scope -- the settings of a matching location win over those of program.paths
    return outcome == true
end

local function namespace_and_name(route)
    local source = route.made_by or route.source
    if source then
        return source[NAMESPACE], source[NAME]
    end
    -- Simple routes keep only a label to save memory. Its second line is "namespace/name".
    return match(route.label, "\n([^/\n]*)/([^\n]*)")
end

--- Hand the request back to the router, which will send it to `route`. The caller has checked that `route` is in the same namespace as the
-- current route.
local function restart(r, route)
    if find(r.path .. "/", "/%.%.?/") or find(r.path, "%z") then
        return r:answer(BAD_REQUEST, "bad-request")
    end
    local _, object_name = namespace_and_name(route)
    -- If both routes belong to the same Kubernetes object, carry the interpreter's state over. The restarted request has it as r.carried.
    local carried_state = object_name == r.route.made_by[NAME] and r.snippet or nil
    -- The path is decoded, so escape "%" and "?" to keep the router from interpreting them again.
    return r:restart(encode(r.path, "[%%?]"), carried_state)
end

local function find_route_in_namespace(r, path)
    local route, captures = r:find_route(path)
    local namespace = route and namespace_and_name(route)
    if route and namespace == r.route.made_by[NAMESPACE] then
        return route, captures
    end
end

--- This function also serves dry runs (dry_run.lua), which ask whether the snippet would reject another spelling of the path. Their `r` has
-- methods without side effects, so the function may change the nginx request only through the methods of r.
function _M.run_program(conf, r)
    local state, server = r.snippet, conf.program.server
    state.scope = server
    -- r.carried is set if the request has restarted from another route of the same Kubernetes object. The server's actions have then run
    -- already. As in nginx, they run a second time only for an error page.
    local server_actions_have_run = r.carried
    if not server_actions_have_run or r.fetches_error_page then
        local outcome = actions.run(r, server)
        if outcome == true then
            return true
        end
    end
    for _ = 1, MAX_LOOKUPS do
        if state.needs_route_lookup then
            local route, captures = find_route_in_namespace(r, r.path)
            state.needs_route_lookup = false
            if route == r.route then
                -- The route stays the same, so the request does not pass through the router again. But a backend might read the new path as
                -- another one, such as /admin;x as /admin. Setting r.rerouted makes route/filters.lua check for that before it forwards the
                -- request.
                r.rerouted = r.path
                r.captures = captures
            elseif route then
                return restart(r, route)
            else
                return not_found(r, "no route of this namespace has the rewritten path")
            end
        end
        local responded = run_locations_and_paths(conf, r)
        if responded or not state.needs_route_lookup then
            return responded
        end
    end
    r:note("the rewrites form a loop")
    return r:answer(SERVER_ERROR, "loop-detected")
end

-- Serve the error page at r.path, and return true if that is possible. The page must have a route in this namespace:
--   - If that route belongs to the same Kubernetes object, the request restarts on it.
--   - If it belongs to another object, the request stays on the current route, and only goes to the other route's backend.
local function fetch_error_page(r)
    local state = r.snippet
    local route = find_route_in_namespace(r, r.path)
    if not route then
        return false
    end
    local _, object_name = namespace_and_name(route)
    if object_name == r.route.made_by[NAME] then
        state.fetches_error_page = true -- the restarted request has this as r.fetches_error_page
        state.is_internal_request = true
        state.needs_route_lookup = false
        state.pending_access_lists = {}
        -- The restarted request must authenticate again, so put back the header that Basic authentication has removed.
        ngx.req.set_header("Authorization", state.authorization)
        return restart(r, route)
    end
    local args = r.get("args") or ""
    -- Sending the request straight to the other route's backend skips all settings of that route, so the route must not need any.
    -- Despite its name, route.unavailable is set not only on a route that rejects all requests, but also on one with checks or filters.
    local needs_special_handling = route.unavailable
    local needs_other_protocol = route.pool -- names a special pool of backend connections; nil for plain HTTP
    local has_single_backend = route.backend
    local is_plain_route = has_single_backend and not (needs_special_handling or needs_other_protocol or route.rewrite)
    state.error_page_from_other_backend = false -- if this becomes true, handler.lua replaces the page's status with the error status
    if not is_plain_route then
        return false
    end
    local body_discarded = pcall(ngx.req.discard_body)
    if body_discarded then
        local query = args == "" and "" or "?" .. args
        local target = encode(r.path, "[^%w/._~-]") .. query
        state.error_page_from_other_backend = r:divert({ id = route.backend, target = target }) -- false if access control forbids it
    end
    return state.error_page_from_other_backend
end

function _M.serve_error_page(conf, r, rule)
    local state = r.snippet
    local target = rule.value(r)
    if rule.status then -- as in "error_page 404 =200"
        state.error_page_status = rule.status
    elseif rule.ofPage then -- "error_page 404 = /page" keeps the page's own status
        state.error_page_status = nil
    else
        state.error_page_status = r.status or nil -- the original error
    end
    if sub(target, 1, 1) == "@" then
        state.is_internal_request = true
        -- A named location either responds itself, or rewrites the path to a page.
        local outcome = enter_scope(r, conf.program.named_locations[target] or EMPTY)
        if outcome == true then
            return true
        end
        return state.needs_route_lookup and fetch_error_page(r)
    elseif sub(target, 1, 1) ~= "/" then
        return actions.redirect(r, target, REDIRECTS[rule.status] and rule.status or FOUND)
    end
    local path, query = match(target, "^([^?]*)%??(.*)")
    r.path = path
    r:set_query(encode(query, actions.UNSAFE_IN_URL))
    -- As in nginx, the page is fetched with GET.
    if r.get("request_method") ~= "HEAD" then
        ngx.req.set_method(ngx.HTTP_GET)
    end
    return fetch_error_page(r)
end

return _M
