--- Finds the backend for a URL that leads to this gateway, such as https://$host/oauth2/auth. The
-- request goes there directly. Through a listener it would lose the headers that describe the
-- client, and come from an address that a list may trust.
local admits = require("headgate.http.address_list").admits
local pick_backend = require("headgate.route.request").pick_backend
local rewrite = require "headgate.http.rewrite"
local scopes = require "headgate.filter.snippet.scopes"

local concat, find, gsub, match = table.concat, string.find, string.gsub, string.match

local _M = {}

local NONE = {}
-- Steps that can be left out without admitting anybody whom the route would refuse. ModSecurity
-- is for requests of clients: it does not see one to the name of a Service either.
local SKIPPED = {
    canary = true, cors = true, error_pages = true, limits = true, mirror = true, new_trace = true,
    inspection = true, request_headers = true, response_headers = true, response_rewrite = true,
}

--- Has the client's own request passed the same check of its certificate?
local function certified(wanted, passed)
    return passed and not passed.cleartext and wanted.authority == passed.authority
        and wanted.verify == passed.verify
        and concat(wanted.subjects, "\n") == concat(passed.subjects, "\n")
end

--- May a scope give the path another one? The backend might answer 200 to the wrong path.
local function rewrites(scope, path, matches)
    for _, action in ipairs(scope.actions or NONE) do
        if action.verb == "rewrite" and not action.status and matches(path, action.pattern)
            or action.scope and rewrites(action.scope, path, matches) then
            return true
        end
    end
    return scope.target ~= nil
end

--- Can the rules of a route be left out? The client's own request may have passed the same ones.
local function skippable(env, rules, passed, path)
    local function matches(subject, pattern)
        local from, _, err = env.re.find(subject, pattern, "jo")
        return from or err
    end
    local program, location = rules.program, scopes.locations(rules, path, matches)()
    if rewrites(program.server, path, matches) or rewrites(program.paths, path, matches)
        or location
        and (rules.restricts or not location.proxies or rewrites(location, path, matches)) then
        return false
    end
    return not rules.everywhere or passed and passed.id == rules.id
end

--- @treturn string|nil why the route cannot take the request
local function obstacle(env, route, r, path)
    -- Where the Service is missing, the backend is default-backend, whose 200 must admit nobody.
    local pages = (route.steps or NONE).error_pages or NONE
    if route.unavailable == true or pages.missing or not (route.backend or route.backends) then
        return "has no backend"
    end
    for kind, conf in pairs(route.steps or NONE) do
        if not SKIPPED[kind]
            and not (kind == "rules" and skippable(env, conf, r.route.steps[kind], path))
            and not (kind == "client_certificate" and certified(conf, r.route.steps[kind])) then
            return "has the step " .. kind .. " itself"
        end
    end
    if route.pool and route.pool ~= "_https" then
        return "needs another protocol or TLS identity"
    end
    local list = route.clients and env.clients:get(route.clients, r.stamp)
    if route.clients and not (list and admits(list, env.get("binary_remote_addr"))) then
        return "is closed to this client"
    end
end

--- Route a request, and change its target, host and tls to what the backend expects.
-- @tparam table env of filters.lua
-- @tparam string name the host of the URL
-- @tparam table request of upstream/client.lua
-- @tparam table r the client's request, of filters.lua
-- @treturn[1] string the ID of the upstream
-- @treturn[2] nil
-- @treturn[2] string error
function _M.find(env, name, request, r)
    local ngx = env.ngx
    local path, args = match(request.target, "^/?([^?]*)%??(.*)")
    path = "/" .. ngx.unescape_uri((gsub(path, "%+", "%%2B")))
    if find(path .. "/", "/../", 1, true) then
        return nil, "its path contains .."
    end
    local host = env.router:host(name, r.stamp)
    local route, captures
    -- A default backend, which may answer 200 to everything, does not stand in for a missing host.
    if host and (host.name ~= "" or name == env.get("host")) then
        route, captures = env.router:match(host, path)
    end
    local why = not route and "does not exist" or obstacle(env, route, r, path)
    if why then
        return nil, "it leads to a route of this gateway that " .. why
    end
    if route.rewrite then
        local to, query = rewrite.build(route.rewrite, captures, ngx.escape_uri)
        query = rewrite.join_query(query or "", args)
        request.target = gsub(to, "[^/]+", ngx.escape_uri) .. (query == "" and "" or "?" .. query)
    end
    if route.peerHost then
        request.host = gsub(route.peerHost, "%$host", function() return name end)
    end
    request.tls = route.pool ~= nil
    return route.backend or pick_backend(route, env.random)
end

return _M
