--- The control flow of the interpreter for nginx configuration snippets (model.Program in Go). As in nginx, a request `r` passes
-- through the server's actions, the matching location blocks, and then program.paths, the block for the Ingress's own paths. After a
-- rewrite, the path is looked up again.
--
-- For example, the server's action "rewrite ^/old/(.*) /new/$1 last" turns /old/a into /new/a. If /new/a belongs to the same route,
-- the locations run for that path. If it belongs to another route of the namespace, the request restarts there.
--
-- `conf.program` is the translated snippet. r:answer(status, reason) sends an error, and r:note(text) adds a line to `headgate explain`.
--
-- A `scope` is one nginx block. A function that can send a response returns true if it did. r.snippet holds the interpreter's state:
--   moved     true if the path was rewritten since the last lookup
--   internal  true if a rewrite or an error page has led here, which permits scopes that are marked as internal
--   groups    the captures of the last regex
--   lists     the allow/deny lists that the client must pass later
--   scope     the block whose header rules apply
--   page      true once the request has been restarted to serve an error page
--   status    the status to send with an error page
--   diverted  true if the error page comes from the backend of another route
--
-- route.made_by or route.source is { kind, namespace, name, ... } of the Kubernetes object that defines a route.
local access = require "headgate.filter.snippet.access"
local actions = require "headgate.filter.snippet.actions"
local encode = require("headgate.pdk.text").encode
local scopes = require "headgate.filter.snippet.scopes"
local variables = require "headgate.filter.snippet.variables"

local find, match, sub = string.find, string.match, string.sub

local _M = {}

local EMPTY = {}
local NAMESPACE, NAME = 2, 3 -- the positions in route.made_by and route.source
local FOUND, BAD_REQUEST, NOT_FOUND, SERVER_ERROR = 302, 400, 404, 500
local REDIRECTS = { [301] = true, [302] = true, [303] = true, [307] = true, [308] = true }
-- The most lookups for one request. nginx has the same limit.
local MAX_LOOKUPS = 10

local function not_found(r, why)
    r:note(why)
    return r:answer(NOT_FOUND, "no-route")
end

--- Run the actions of a location or of program.paths.
-- @return true if a response was sent; "last" or "break" if an action has stopped the run; otherwise nil
local function enter_scope(r, scope)
    local state = r.snippet
    state.scope = scope
    if scope.internal and not state.internal then
        return not_found(r, "the path is internal")
    end
    local outcome = actions.run(r, scope)
    if outcome == "break" then
        -- `break` makes the path final: there is no new lookup, and the annotation rewrite-target no longer applies.
        state.moved = false
        r.keeps_path = true
    end
    return outcome
end

--- Run all locations that match the path. nginx would run only one, but a location with proxy_pass must not let a request bypass a deny
-- rule in another location. The header rules come from the first match.
-- @return true if a response was sent; otherwise the scope whose header rules apply, or nil
local function enter_locations(conf, r)
    local state = r.snippet
    local chosen
    local function matches(path, pattern)
        local groups = variables.match(r, path, pattern)
        state.groups = groups or state.groups
        return groups
    end
    for location in scopes.locations(conf, r.path, matches, r.loose) do -- r.loose: ignore case and a trailing slash
        local outcome = enter_scope(r, location)
        if outcome == true then
            return true
        elseif state.moved then
            return nil
        end
        -- The allow/deny list of a limit_except block takes precedence over the location's own list.
        local list = access.list_for_method(r, location) or location.own_access
        if not location.proxies then
            -- Without proxy_pass, the request ends here: with 403 if a list denies the client, even an inherited list, or else with 404.
            return access.reject_if_denied(r, list or location.access)
                or not_found(r, "the location of this path has no backend")
        end
        chosen = chosen or state.scope
        if list then
            state.lists[#state.lists + 1] = list
        end
    end
    return chosen
end

--- Run the locations and program.paths for the current path. r.snippet.moved stays set if the path must be looked up again.
-- @treturn boolean|nil true if a response was sent
local function run_path(conf, r)
    local state, program = r.snippet, conf.program
    local chosen
    if program.server.locations or program.paths.locations then
        chosen = enter_locations(conf, r)
    end
    if chosen == true or state.moved then -- a location has responded, or has rewritten the path (chosen is then nil)
        return chosen
    end
    state.groups = r.captures or state.groups -- $1 and so on refer to the route's own regex, if it has one
    local outcome = enter_scope(r, program.paths)
    if state.moved and not outcome and r.route.rewrite then
        -- The annotation rewrite-target acts as the location's last rewrite, so no new lookup is needed if its regex still matches.
        local still_matches = r:recapture()
        state.moved = not still_matches
    end
    state.scope = chosen or state.scope
    return outcome == true
end

--- @treturn string|nil the namespace of the Kubernetes object that defines a route
-- @treturn string|nil the name of that object
local function owner(route)
    local source = route.made_by or route.source
    if source then
        return source[NAMESPACE], source[NAME]
    end
    -- Simple routes keep only a label to save memory. Its second line is "namespace/name".
    return match(route.label, "\n([^/\n]*)/([^\n]*)")
end

--- Hand the request back to the router. The snippet's state is carried over only if the new route belongs to the same Kubernetes object.
local function restart(r, route)
    -- Reject a rewritten path that has a dot segment or a NUL byte.
    if find(r.path .. "/", "/%.%.?/") or find(r.path, "%z") then
        return r:answer(BAD_REQUEST, "bad-request")
    end
    local _, name = owner(route)
    local carried_state = name == r.route.made_by[NAME] and r.snippet or nil
    -- The path is decoded, so escape "%" and "?" to keep the router from interpreting them again.
    return r:restart(encode(r.path, "[%%?]"), carried_state)
end

--- Return the route for a path, or nil if it belongs to another namespace.
local function find_own_route(r, path)
    local route, captures = r:find_route(path)
    if route and owner(route) == r.route.made_by[NAMESPACE] then
        return route, captures
    end
end

--- Run the program. Dry runs call this function too, so it may change the request only through the methods of r, which they replace.
function _M.route(conf, r)
    local state, server = r.snippet, conf.program.server
    state.scope = server
    -- The server's actions run only once: skip them if a rewrite has brought the request from another route (r.carried). As in nginx,
    -- they do run again for an error page.
    if not r.carried or r.is_page then
        local outcome = actions.run(r, server)
        if outcome == true then
            return true
        end
    end
    for _ = 1, MAX_LOOKUPS do
        if state.moved then
            local route, captures = find_own_route(r, r.path)
            state.moved = false
            if route == r.route then
                -- The route stays the same. r.rerouted makes the router check the new path for ambiguity.
                r.rerouted = r.path
                r.captures = captures
            elseif route then
                return restart(r, route)
            else
                return not_found(r, "no route of this namespace has the rewritten path")
            end
        end
        local responded = run_path(conf, r)
        if responded or not state.moved then
            return responded
        end
    end
    r:note("the rewrites go round in a circle")
    return r:answer(SERVER_ERROR, "loop-detected")
end

-- Serve the error page at r.path. A route of the same object handles it as a new request. For another route, only its backend is used.
local function fetch_page(r)
    local state = r.snippet
    local route = find_own_route(r, r.path)
    if not route then
        return false
    end
    local _, name = owner(route)
    if name == r.route.made_by[NAME] then
        state.page = true
        state.internal = true
        state.moved = false
        state.lists = {}
        -- The restarted request must authenticate again, so put back the header that Basic authentication has removed.
        ngx.req.set_header("Authorization", state.authorization)
        return restart(r, route)
    end
    local args = r.get("args") or ""
    -- The other route must have no checks or filters (either sets route.unavailable), because they would be skipped. It must also
    -- speak plain HTTP (no special connection `pool`), rewrite nothing, and have a single backend.
    local is_plain = not route.unavailable and not route.pool and not route.rewrite
    state.diverted = false
    if not is_plain or not route.backend then
        return false
    end
    local body_discarded = pcall(ngx.req.discard_body)
    if body_discarded then
        local query = args == "" and "" or "?" .. args
        state.diverted = r:divert({ id = route.backend, target = encode(r.path, "[^%w/._~-]") .. query })
    end
    return state.diverted
end

--- Apply an error_page rule, whose target is a named location, a URL or a path.
-- @treturn boolean|nil true if an error page is served
function _M.page(conf, r, rule)
    local state = r.snippet
    local target = rule.value(r) -- expands the nginx variables in the target
    -- Choose the status for the client.
    if rule.status then -- as in "error_page 404 =200"
        state.status = rule.status
    elseif rule.ofPage then -- "=" keeps the page's own status
        state.status = nil
    else
        state.status = r.status or nil -- the original error
    end
    if sub(target, 1, 1) == "@" then
        state.internal = true
        -- A named location either responds itself, or rewrites the path to a page.
        local outcome = enter_scope(r, conf.program.named[target] or EMPTY)
        if outcome == true then
            return true
        end
        return state.moved and fetch_page(r)
    elseif sub(target, 1, 1) ~= "/" then -- a URL
        return actions.redirect(r, target, REDIRECTS[rule.status] and rule.status or FOUND)
    end
    local path, query = match(target, "^([^?]*)%??(.*)")
    r.path = path
    r:set_query(encode(query, actions.UNSAFE))
    -- As in nginx, the page is fetched with GET.
    if r.get("request_method") ~= "HEAD" then
        ngx.req.set_method(ngx.HTTP_GET)
    end
    return fetch_page(r)
end

return _M
