--- The filter that interprets nginx configuration snippets and headgate.io annotations. The daemon compiles both into a program
-- (model.Rules in Go), so they need no change to nginx.conf.
--
-- The proxy calls the hook `build` once for a route's settings, `conf`. For a request `r`, it calls first, prepare, limit, access,
-- choose and send, in this order; each of them ends the request by returning true. For the response, it calls received, header and
-- log. The hook `target` tells the proxy in advance which path `send` will set.
--
-- The files of this folder keep a request's state in r.snippet:
--   scope     the current block (server, location or if), whose headers and limits apply
--   values    the variables by name
--   groups    the captures of the last regex
--   copied    the total bytes of the variables that were read, which is limited
--   claimed   a second set of variables that includes headers which the proxy has removed (claims.lua)
--   lists     the allow/deny lists of the entered blocks; the client must pass all of them
--   asked     the path before any rewrite
--   moved     true if the path was rewritten since the last route lookup
--   internal  true if the path was ever rewritten
--   page      true if the request fetches an error page
--   status    the status to send with that page
--   diverted  true if that page comes from the backend of another route
--
-- "auth-url" is the annotation with which an external server authorizes each request.
local access = require "headgate.filter.snippet.access"
local actions = require "headgate.filter.snippet.actions"
local original_headers = require "headgate.filter.snippet.claims"
local credentials = require "headgate.pdk.credentials"
local flow = require "headgate.filter.snippet.flow"
local headers = require "headgate.filter.snippet.headers"
local dry_run = require "headgate.filter.snippet.dry_run"
local response = require "headgate.filter.snippet.response"
local scopes = require "headgate.filter.snippet.scopes"
local skippable = require "headgate.filter.snippet.skippable"
local text = require "headgate.pdk.text"

local _M = { skippable = skippable }

local EMPTY = {}
local NOT_FOUND, UNAVAILABLE = 404, 503

--- Return or create the state of a request. Once the auth-url server has responded, also evaluate the auth_request_set variables.
local function state_of(conf, r)
    local program = conf.program
    -- r.carried is the state from the previous route, if a rewrite has routed the request again.
    local state = r.snippet or r.carried
        or { scope = program.paths, values = {}, lists = {}, copied = 0, asked = r.path }
    r.snippet = state
    -- r.auth is the auth-url server's result. state.result remembers it, so that it is evaluated only once.
    if r.auth and state.result ~= r.auth then
        state.result = r.auth
        for name, value in pairs(program.fromAuth or EMPTY) do
            state.values[name] = value(r)
        end
    end
    return state
end

--- Prepare a route's program, and derive conf.pages and conf.replaced from it and from the route's other filters.
local function build(conf, route)
    scopes.prepare(conf.program)
    local intercepts = conf.program.intercepts -- the set of statuses that have an error_page
    conf.pages = next(intercepts) ~= nil -- whether there is any
    -- Add the statuses of custom-http-errors, because a request has only one such set. route.steps has the other filters' settings.
    local error_pages = route.steps.error_pages or EMPTY
    for status in (error_pages.statuses or ""):gmatch("%d+") do
        intercepts[tonumber(status)] = true
    end
    -- The auth-url server may replace request headers such as Authorization. The snippet must then see the new values.
    conf.replaced = {}
    local auth = route.steps.auth or EMPTY
    local auth_url = auth.external or EMPTY
    for i, name in ipairs(auth_url.copied or EMPTY) do
        conf.replaced[i] = text.header_variable(name) -- "X-User" becomes "http_x_user"
    end
end

--- Return the readers of the header variables whose values are saved before authentication can change them. Identity headers are not
-- saved, so $http_x_user holds the verified user as soon as there is one.
local function saved_variables(conf, route)
    if not conf.saved then
        conf.saved = {}
        for name, read in pairs(conf.program.kept) do -- all header variables that the program reads
            local header = (name:match("^http_(.*)") or ""):gsub("_", "-")
            if not credentials.identity_setter(route, header) then
                conf.saved[name] = read
            end
        end
    end
    return conf.saved
end

--- Return the path and query from the snippet's proxy_pass directive, or nil.
local function target_of(_, r)
    local scope = r.snippet and r.snippet.scope or EMPTY
    local pool = r.route.pool
    local target = scope.target and scope.target(r) or ""
    if target:sub(1, 1) ~= "/" then
        return
    end
    -- The backend must speak HTTP (no `pool`) or HTTPS, rather than gRPC for example.
    if not pool or pool:find("https", 1, true) then
        return text.encode(target, actions.UNSAFE) -- percent-encodes every byte that is not visible ASCII
    end
end

--- Other filters return fingerprints here, with which the router compares the protection of routes. A snippet's protection depends on
-- the path, so it returns none. The hook `refuses` does a dry run instead.
function _M.checks() end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local hooks = { build = build, access = access.check, target = target_of }
    hooks.limit, hooks.log = access.limits(pdk) -- `limit` enforces limit_req and limit_conn, and `log` frees the limit_conn slots

    -- Run the program's actions, such as set, if, return and rewrite. This happens before access control.
    function hooks.first(conf, r)
        local state = state_of(conf, r)
        if r.explaining then -- describe the program for `headgate explain`
            for _, line in ipairs(conf.summary or EMPTY) do
                r:note(line)
            end
        end
        for name, read in pairs(saved_variables(conf, r.route)) do
            state.values[name] = state.values[name] or read(r) or ""
        end
        -- The proxy has removed forged headers or credentials. Blocking rules must still see them.
        local has_hidden_headers = r.removed or r.withheld
        if has_hidden_headers and not state.claimed then
            original_headers.begin(r, conf.program, pdk.trusts_headers)
        end
        -- If the program rejects some requests, keep X-Forwarded-Host from naming another host of this gateway.
        if conf.restricts then
            r:pin_host()
        end
        -- Save Authorization before basicauth removes it, because the request for an error page must authenticate again.
        state.authorization = conf.pages and get("http_authorization") or nil
        r.intercepts = conf.program.intercepts
        r.is_page = state.page
        return flow.route(conf, r) -- runs the program
    end

    -- Apply the request header rules that come before authentication. headers.each calls its last argument for each rule in the
    -- named list of the current block and of the blocks around it.
    function hooks.prepare(_, r)
        headers.each(r, r.snippet.scope, "input", headers.input)
    end

    -- Report, without side effects, whether the program would reject `r`. The router asks this for other ways in which a backend might
    -- interpret an ambiguous path.
    function hooks.refuses(conf, r)
        return dry_run.refuses(flow.route, conf, r, pdk.trusts_headers)
    end

    -- A path may exist only for its rules, and have no backend. Reject a request to which no rule has responded.
    function hooks.choose(conf, r)
        if conf.noBackend then
            r:note("no rule answers the request, and the path has no backend")
            if r.route.rest then -- the host's fallback route, for paths that match nothing else
                return r:answer(NOT_FOUND, "no-route")
            end
            return r:answer(UNAVAILABLE, "route-closed")
        end
    end

    -- Apply the remaining request header rules and the proxy_pass target, just before the request goes to the backend.
    function hooks.send(conf, r)
        local state = state_of(conf, r)
        -- Forget the saved values of the headers that the auth-url server may have replaced.
        for _, name in ipairs(conf.replaced) do
            state.values[name] = nil
        end
        headers.each(r, state.scope, "send", headers.send)
        local target = target_of(conf, r)
        if target then
            -- $hg_pool is the argument of nginx's proxy_pass: the name of the upstream block, followed by the path and query.
            ngx.var.hg_pool = get("hg_pool"):match("^[^/]*") .. target
            if r.explaining then
                ngx.var.headgate_target = target
            end
        end
    end

    -- Serve the first error_page rule that covers the status of a failed request.
    function hooks.error(conf, r)
        for _, rule in ipairs(state_of(conf, r).scope.errorPages or EMPTY) do
            if rule.statuses[r.status] then
                return flow.page(conf, r, rule)
            end
        end
    end

    function hooks.received(conf, r)
        response.edit_backend_headers(r, state_of(conf, r).scope)
    end

    -- Apply the response header rules. Unlike `received`, this also runs for responses that the gateway generates.
    function hooks.header(conf, r)
        local state = state_of(conf, r)
        -- If a backend has successfully served an error page, send it with the status that the error_page rule has chosen.
        local page_from_this_route = r.is_page and r.forwarded -- `forwarded`: the request went to a backend
        local page_from_backend = page_from_this_route or state.diverted
        if state.status and page_from_backend and ngx.status < 300 then
            ngx.status = state.status
        end
        -- If enable-cors allows all origins, $http_origin becomes "*", as in ingress-nginx. A snippet that echoed the real origin
        -- would let any site read responses with credentials.
        if r.cors == "*" then
            state.values.http_origin = "*"
        end
        response.filter(r, state.scope)
    end

    return hooks
end

return _M
