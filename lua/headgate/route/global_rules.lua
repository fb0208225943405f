--- The administrator's rules for all hosts (model.GlobalRules). Each wraps the router's phase only
-- while nginx.conf asks for it, so requests pay for nothing that is not configured.
local clients = require "headgate.http.address_list"
local explain = require "headgate.route.explain"
local forwarding = require "headgate.http.forwarding"
local reasons = require "headgate.telemetry.reason"
local span = require "headgate.ffi.span"
local template = require "headgate.pdk.template"

local lower, match = string.lower, string.match

local _M = {}

local NONE = {}

local function patterns(list)
    if not list then
        return nil
    end
    local built = { texts = {} }
    for _, pattern in ipairs(list) do
        local star, regex = match(pattern, "^~(%*?)(.*)$")
        if regex then
            built[#built + 1] = { regex, star == "" and "jo" or "ijo" }
        else
            built.texts[lower(pattern)], built.any_text = true, true
        end
    end
    return built
end

-- In a model.Format every name is a variable of nginx: the text is filled with get().
local NATIVE = setmetatable({}, { __index = function(_, name)
    return function(get) return get(name) or "" end
end })

--- The build function of state:kind("setting").
function _M.build(decoded)
    local headers = {}
    for i, line in ipairs(decoded.setHeaders or NONE) do
        local name, value = match(line, "^(.-): (.*)$")
        local hsts = lower(name) == "strict-transport-security"
        headers[i] = { name = name, fill = template.compile(value, NATIVE), hsts = hsts }
    end
    return {
        admitted = decoded.admitted and clients.build(decoded.admitted),
        user_agents = patterns(decoded.userAgents), referers = patterns(decoded.referers),
        unlogged = patterns(decoded.unlogged),
        headers = headers, hidden = decoded.hiddenHeaders or NONE,
    }
end

local function with_request_rules(route, o, refused)
    local ngx, get = o.ngx, o.get

    --- @return true for a match; the error if a regex cannot be evaluated, which blocks, too
    local function matches(list, variable)
        if not list then
            return false
        end
        local text = get(variable, span.of) or ""
        for i = 1, text == "" and 0 or #list do -- as in nginx, no regex matches the empty text
            local found, _, err = o.re.find(text, list[i][1], list[i][2])
            if err and match(err, "compile") then
                o.report:failed("setting/global", "regex: " .. err)
            end
            if found or err then
                return err or true
            end
        end
        return list.any_text and span.look_up(list.texts, text:lower())
    end

    local function blocked(rules)
        if rules.admitted and not clients.admits(rules.admitted, get("binary_remote_addr")) then
            return "the client's address is blocked for all hosts (block.cidrs, block-cidrs)"
        elseif matches(rules.user_agents, "http_user_agent") then
            return "the User-Agent is blocked for all hosts (block.userAgents, block-user-agents)"
        elseif matches(rules.referers, "http_referer") then
            return "the Referer is blocked for all hosts (block.referers, block-referers)"
        end
    end

    return function(scheme)
        local rules = o.rules:get("global", o.state:stamp())
        if not rules then
            return reasons.exit(ngx, 503, "not-loaded")
        end
        if matches(rules.unlogged, "request_uri") == true then
            ngx.var.headgate_log = "0"
        end
        o.restart_regexes() -- what decides about the log must not fail the request
        local why = blocked(rules)
        if not why then
            return route(scheme)
        end
        if refused then
            refused(why)
        end
        return reasons.exit(ngx, 403, "blocked")
    end
end

local function with_route_variables(route, o)
    local var, get, router = o.ngx.var, o.get, o.router
    return function(scheme)
        local host = router:host(get("host") or "", o.state:stamp())
        local found = host and router:match(host, get("uri", span.of))
        local source = found and found.source
        if source then
            found.rule_path = found.rule_path or select(2, explain.rule(host, found)) or ""
            var.headgate_route_namespace, var.headgate_route_name = source[2], source[3]
            var.headgate_route_service, var.headgate_route_port = source[4], source[5]
            var.headgate_route_path = found.rule_path == "" and "/" or found.rule_path
        end
        return route(scheme)
    end
end

local function without_lookalikes(route, o)
    local names = { "cdn-loop", "headgate-cluster", "x-headgate-call" }
    for _, list in ipairs({ o.config.forwarding, o.config.configured_headers }) do
        for _, name in ipairs(list) do
            names[#names + 1] = name
        end
    end
    local reserved = forwarding.reserved(names)
    return function(scheme)
        forwarding.clear_lookalikes(o.ngx.req, reserved)
        return route(scheme)
    end
end

--- Put the rules in front of a request phase.
-- @tparam function route function(scheme), see request.lua
-- @tparam table o ngx, get, re, config, state, report; restart_regexes: see regex_time.lua;
--   rules: the kind of build(); router: one
--   over whole hosts (router.build_whole_host)
-- @tparam function|nil refused function(why) is called for blocked requests
-- @treturn function
function _M.around(route, o, refused)
    if o.config.request_rules then
        route = with_request_rules(route, o, refused)
    end
    if o.config.route_variables then
        route = with_route_variables(route, o)
    end
    return o.config.odd_headers and without_lookalikes(route, o) or route
end

--- Make the function that sets the headers of every response. The filters of a route run after it.
-- @tparam table o as for around()
function _M.header_filter(o)
    local ngx, get = o.ngx, o.get
    return function()
        local rules = o.rules:get("global", o.state:stamp())
        if not rules then
            return
        end
        local from_peer = rules.hidden[1] and get("upstream_addr")
        for _, name in ipairs(rules.hidden) do
            if from_peer or lower(name) == "server" then
                ngx.header[name] = nil
            end
        end
        for _, header in ipairs(rules.headers) do
            local value = header.fill(get)
            ngx.header[header.name] = value ~= "" and value or nil
            if header.hsts and get("headgate_secure") == "1" then
                ngx.var.headgate_secure = "" -- or nginx would add a second one
            end
        end
    end
end

return _M
