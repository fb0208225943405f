--- Leads a request through the scopes of a model.Program: the server's actions, its locations, the
-- paths, a new lookup after a rewrite, and error pages. Each function that may answer the request
-- returns true if it did.
local access = require "headgate.filter.snippet.access"
local actions = require "headgate.filter.snippet.actions"
local encode = require("headgate.pdk.text").encode
local scopes = require "headgate.filter.snippet.scopes"
local variables = require "headgate.filter.snippet.variables"

local find, match, sub = string.find, string.match, string.sub

local _M = {}

local NONE = {}
local FOUND, BAD_REQUEST, NOT_FOUND, FAILED = 302, 400, 404, 500
local REDIRECTS = { [301] = true, [302] = true, [303] = true, [307] = true, [308] = true }
-- As in nginx.
local ROUNDS = 10

local function not_found(r, why)
    r:note(why)
    return r:answer(NOT_FOUND, "no-route")
end

--- Run the actions of a location or of the paths.
-- @return as actions.run
local function enter(r, scope)
    local s = r.snippet
    s.scope = scope
    if scope.internal and not s.internal then
        return not_found(r, "the path is internal")
    end
    local outcome = actions.run(r, scope)
    if outcome == "break" then
        s.moved, r.keeps_path = false, true
    end
    return outcome
end

--- A location that passes requests on must not take them past a ban in another one, so all are
-- entered. The first decides about the headers.
-- @return true, or the scope for the headers, or nil
local function enter_locations(conf, r)
    local s, chosen = r.snippet, nil
    local function matches(path, pattern)
        local groups = variables.match(r, path, pattern)
        s.groups = groups or s.groups
        return groups
    end
    for location in scopes.locations(conf, r.path, matches, r.loose) do
        if enter(r, location) == true then
            return true
        elseif s.moved then
            return nil
        end
        local list = access.for_method(r, location) or location.own_access
        if not location.proxies then
            return access.refused(r, list or location.access)
                or not_found(r, "the location of this path has no backend")
        end
        chosen, s.lists[#s.lists + 1] = chosen or s.scope, list
    end
    return chosen
end

--- One lookup of a path. It leaves r.snippet.moved set if another is needed.
local function round(conf, r)
    local s, program = r.snippet, conf.program
    local chosen = (program.server.locations or program.paths.locations)
        and enter_locations(conf, r)
    if chosen == true or s.moved then
        return chosen
    end
    s.groups = r.captures or s.groups
    local outcome = enter(r, program.paths)
    if s.moved and not outcome and r.route.rewrite then
        -- rewrite-target is the last rewrite of the location.
        s.moved = not r:recapture()
    end
    s.scope = chosen or s.scope
    return outcome == true
end

--- @treturn string|nil the namespace of a route, and the name of its object
local function owner(route)
    local source = route.made_by or route.source
    if source then
        return source[2], source[3]
    end
    return match(route.label, "\n([^/\n]*)/([^\n]*)")
end

--- Give the request to the router again. Only another route of the same object gets its state.
local function restart(r, route)
    if find(r.path .. "/", "/%.%.?/") or find(r.path, "%z") then
        return r:answer(BAD_REQUEST, "bad-request")
    end
    local _, name = owner(route)
    return r:restart(encode(r.path, "[%%?]"), name == r.route.made_by[3] and r.snippet or nil)
end

--- The route of a path, unless it belongs to another namespace.
local function look_up(r, path)
    local route, captures = r:find_route(path)
    if route and owner(route) == r.route.made_by[2] then
        return route, captures
    end
end

--- Run the program. A dry run calls this too, so it changes the request only by the methods of r.
function _M.route(conf, r)
    local s, server = r.snippet, conf.program.server
    s.scope = server
    if (not r.carried or r.is_page) and actions.run(r, server) == true then
        return true
    end
    for _ = 1, ROUNDS do
        if s.moved then
            local route, captures = look_up(r, r.path)
            s.moved = false
            if route == r.route then
                r.captures, r.rerouted = captures, r.path
            elseif route then
                return restart(r, route)
            else
                return not_found(r, "no route of this namespace has the rewritten path")
            end
        end
        local answered = round(conf, r)
        if answered or not s.moved then
            return answered
        end
    end
    r:note("the rewrites go round in a circle")
    return r:answer(FAILED, "loop-detected")
end

local function fetch_page(r)
    local route, s = look_up(r, r.path), r.snippet
    if not route then
        return false
    end
    if select(2, owner(route)) == r.route.made_by[3] then
        s.page, s.internal, s.lists, s.moved = true, true, {}, false
        ngx.req.set_header("Authorization", s.authorization) -- basicauth has removed it
        return restart(r, route)
    end
    local args = r.get("args") or ""
    s.diverted = not route.unavailable and not route.pool and not route.rewrite
        and route.backend and pcall(ngx.req.discard_body) and r:divert({
            id = route.backend,
            target = encode(r.path, "[^%w/._~-]") .. (args == "" and "" or "?" .. args),
        })
    return s.diverted
end

--- @treturn boolean|nil true if there is a page
function _M.page(conf, r, rule)
    local s, target = r.snippet, rule.value(r)
    s.status = rule.status or not rule.ofPage and r.status or nil
    if sub(target, 1, 1) == "@" then
        s.internal = true
        return enter(r, conf.program.named[target] or NONE) == true or s.moved and fetch_page(r)
    elseif sub(target, 1, 1) ~= "/" then
        return actions.redirect(r, target, REDIRECTS[rule.status] and rule.status or FOUND)
    end
    local path, query = match(target, "^([^?]*)%??(.*)")
    r.path = path
    r:set_query(encode(query, actions.UNSAFE))
    if r.get("request_method") ~= "HEAD" then
        ngx.req.set_method(ngx.HTTP_GET)
    end
    return fetch_page(r)
end

return _M
