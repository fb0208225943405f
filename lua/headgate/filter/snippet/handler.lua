--- Runs the program that snippets and the headgate.io annotations were compiled to (model.Rules).
-- The files of this folder share r.snippet:
--
--   scope     whose headers and limits apply
--   values    of variables, by name; groups: of the last regex; copied: bytes read of them
--   claimed   the same as the client would have them: see claims.lua
--   lists     of addresses, from locations and conditions; each must admit the client
--   asked     the path before any rewrite
--   moved     the path has changed since the last lookup; internal: it ever has
--   page      the request fetches an error page, which gets status; diverted: from another route
local access = require "headgate.filter.snippet.access"
local actions = require "headgate.filter.snippet.actions"
local claims = require "headgate.filter.snippet.claims"
local credentials = require "headgate.pdk.credentials"
local flow = require "headgate.filter.snippet.flow"
local headers = require "headgate.filter.snippet.headers"
local dry_run = require "headgate.filter.snippet.dry_run"
local response = require "headgate.filter.snippet.response"
local scopes = require "headgate.filter.snippet.scopes"
local skippable = require "headgate.filter.snippet.skippable"
local text = require "headgate.pdk.text"

local _M = { skippable = skippable }

local NONE = {}
local NOT_FOUND, UNAVAILABLE = 404, 503

--- The state of a request, with the variables of auth_request_set once auth-url has answered.
local function state_of(conf, r)
    local program = conf.program
    local s = r.snippet or r.carried
        or { scope = program.paths, values = {}, lists = {}, copied = 0, asked = r.path }
    r.snippet = s
    if r.auth and s.result ~= r.auth then
        s.result = r.auth
        for name, value in pairs(program.fromAuth or NONE) do
            s.values[name] = value(r)
        end
    end
    return s
end

local function build(conf, route)
    scopes.prepare(conf.program)
    local intercepts = conf.program.intercepts
    conf.pages = next(intercepts) ~= nil
    for status in ((route.steps.error_pages or NONE).statuses or ""):gmatch("%d+") do
        intercepts[tonumber(status)] = true
    end
    -- The server of auth-url may replace Authorization, and rules must then read its value.
    conf.replaced = {}
    for i, name in ipairs(((route.steps.auth or NONE).external or NONE).copied or NONE) do
        conf.replaced[i] = text.header_variable(name)
    end
end

--- The variables that keep the value that they had before the checks. Identity headers are not
-- among them, so $http_x_user is the verified user as soon as there is one.
local function saved_variables(conf, route)
    if not conf.saved then
        conf.saved = {}
        for name, read in pairs(conf.program.kept) do
            local header = (name:match("^http_(.*)") or ""):gsub("_", "-")
            conf.saved[name] = not credentials.identity_setter(route, header) and read or nil
        end
    end
    return conf.saved
end

--- The target that proxy_pass sends to the backend, or nil.
local function target_of(_, r)
    local scope = r.snippet and r.snippet.scope or NONE
    local pool = r.route.pool
    local target = scope.target and scope.target(r) or ""
    if target:sub(1, 1) == "/" and (not pool or pool:find("https", 1, true)) then
        return text.encode(target, actions.UNSAFE)
    end
end

--- Its checks depend on the path, so they are not compared: the hook refuses runs them.
function _M.checks() end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local hooks = { build = build, access = access.check, target = target_of }
    hooks.limit, hooks.log = access.limits(pdk)

    function hooks.first(conf, r)
        local s = state_of(conf, r)
        for _, line in ipairs(r.explaining and conf.summary or NONE) do
            r:note(line)
        end
        for name, read in pairs(saved_variables(conf, r.route)) do
            s.values[name] = s.values[name] or read(r) or ""
        end
        if (r.removed or r.withheld) and not s.claimed then
            claims.begin(r, conf.program, pdk.trusts_headers)
        end
        if conf.restricts then
            r:pin_host()
        end
        s.authorization = conf.pages and get("http_authorization") or nil
        r.intercepts, r.is_page = conf.program.intercepts, s.page
        return flow.route(conf, r)
    end

    function hooks.prepare(_, r)
        headers.each(r, r.snippet.scope, "input", headers.input)
    end

    function hooks.refuses(conf, r)
        return dry_run.refuses(flow.route, conf, r, pdk.trusts_headers)
    end

    function hooks.choose(conf, r)
        if conf.noBackend then
            r:note("no rule answers the request, and the path has no backend")
            if r.route.rest then
                return r:answer(NOT_FOUND, "no-route")
            end
            return r:answer(UNAVAILABLE, "route-closed")
        end
    end

    function hooks.send(conf, r)
        local s = state_of(conf, r)
        for _, name in ipairs(conf.replaced) do
            s.values[name] = nil
        end
        headers.each(r, s.scope, "send", headers.send)
        local target = target_of(conf, r)
        if target then
            ngx.var.hg_pool = get("hg_pool"):match("^[^/]*") .. target
            if r.explaining then
                ngx.var.headgate_target = target
            end
        end
    end

    function hooks.error(conf, r)
        for _, rule in ipairs(state_of(conf, r).scope.errorPages or NONE) do
            if rule.statuses[r.status] then
                return flow.page(conf, r, rule)
            end
        end
    end

    function hooks.received(conf, r)
        response.received(r, state_of(conf, r).scope)
    end

    function hooks.header(conf, r)
        local s = state_of(conf, r)
        if s.status and (r.is_page and r.forwarded or s.diverted) and ngx.status < 300 then
            ngx.status = s.status
        end
        -- As in ingress-nginx, where enable-cors overwrites the variable if it allows all origins.
        -- To echo the origin instead would let any site read answers with credentials.
        if r.cors == "*" then
            s.values.http_origin = "*"
        end
        response.filter(r, s.scope)
    end

    return hooks
end

return _M
