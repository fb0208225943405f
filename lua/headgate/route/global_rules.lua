--- Applies the administrator's rules for all hosts (model.GlobalRules in Go), such as blocked client IPs and extra response headers.
-- Each feature wraps the request handler only if nginx.conf enables it, so unused features cost nothing.
--
-- Most functions take the table `deps`:
--   ngx              the ngx API
--   get              reads an nginx variable
--   re               runs regexes, like ngx.re
--   config           the settings from nginx.conf
--   state            the configuration that the daemon pushes; its stamp() identifies the current version
--   report           reports a regex that does not compile
--   restart_regexes  resets the request's time budget for regexes
--   rules            rules:get("global", stamp) returns the result of build(), or nil before the first push
--   failure_reason   function() returns why the current response is an error, or ""
--   router           finds the host and the route of a request. This router keeps route.source, which the default router drops.
local address_list = require "headgate.http.address_list"
local explain = require "headgate.route.explain"
local forwarding = require "headgate.http.forwarding"
local hsts = require "headgate.http.hsts"
local reasons = require "headgate.telemetry.reason"
local span = require "headgate.ffi.span"
local template = require "headgate.pdk.template"

local lower, match = string.lower, string.match

local _M = {}

local NONE = {}
local SOURCE_NAMESPACE, SOURCE_NAME, SOURCE_SERVICE, SOURCE_PORT = 2, 3, 4, 5

-- Parse patterns in the syntax of nginx's map: "~regex", "~*case-insensitive regex", or a literal text, whose case is ignored.
local function parse_patterns(list)
    if not list then
        return nil
    end
    local patterns = { regexes = {}, literals = {} }
    for _, pattern in ipairs(list) do
        local star, regex = match(pattern, "^~(%*?)(.*)$")
        if regex then
            table.insert(patterns.regexes, { regex = regex, options = star == "" and "jo" or "ijo" })
        else
            patterns.literals[lower(pattern)] = true
            patterns.has_literals = true
        end
    end
    return patterns
end

-- A header's value may contain any nginx variable, as in "${host}".
local VARIABLE_READERS = setmetatable({}, { __index = function(_, name)
    return function(get) return get(name) or "" end
end })

function _M.build(decoded)
    local headers = {}
    for i, line in ipairs(decoded.setHeaders or NONE) do
        local name, value = match(line, "^(.-): (.*)$")
        headers[i] = {
            name = name,
            expand_value = template.compile(value, VARIABLE_READERS),
        }
    end
    return {
        allowed_ips = decoded.admitted and address_list.build(decoded.admitted),
        blocked_user_agents = parse_patterns(decoded.userAgents),
        blocked_referers = parse_patterns(decoded.referers),
        unlogged_urls = parse_patterns(decoded.unlogged),
        headers_to_set = headers,
        headers_to_hide = decoded.hiddenHeaders or NONE,
    }
end

local function with_request_rules(handler, deps, on_blocked)
    local ngx, get = deps.ngx, deps.get

    --- @return one of three results: true for a match, nil or false for no match, or an error message if a regex fails. The message is a
    -- true value, so a caller that must tell it from a match compares with `true`.
    local function matches(patterns, variable)
        if not patterns then
            return false
        end
        local text = get(variable, span.of) or ""
        local regexes = patterns.regexes
        local regex_count = text == "" and 0 or #regexes -- as in nginx, no regex matches the empty text
        for i = 1, regex_count do
            local found, _, err = deps.re.find(text, regexes[i].regex, regexes[i].options)
            if err then
                if match(err, "compile") then
                    deps.report:failed("setting/global", "regex: " .. err)
                end
                return err
            end
            if found then
                return true
            end
        end
        return patterns.has_literals and span.look_up(patterns.literals, text:lower())
    end

    -- A regex that fails blocks the request too (fail closed).
    local function block_reason(rules)
        if rules.allowed_ips and not address_list.admits(rules.allowed_ips, get("binary_remote_addr")) then
            return "the client's address is blocked for all hosts (block.cidrs, block-cidrs)"
        elseif matches(rules.blocked_user_agents, "http_user_agent") then
            return "the User-Agent is blocked for all hosts (block.userAgents, block-user-agents)"
        elseif matches(rules.blocked_referers, "http_referer") then
            return "the Referer is blocked for all hosts (block.referers, block-referers)"
        end
    end

    return function(scheme)
        local rules = deps.rules:get("global", deps.state:stamp())
        if not rules then
            return reasons.exit(ngx, 503, "not-loaded")
        end
        -- A regex that fails must not hide the request from the log, so only a real match (true) counts here.
        if matches(rules.unlogged_urls, "request_uri") == true then
            ngx.var.headgate_log = "0"
        end
        deps.restart_regexes() -- the regexes for logging must not use up the request's regex time
        local reason = block_reason(rules)
        if not reason then
            return handler(scheme)
        end
        if on_blocked then
            on_blocked(reason)
        end
        return reasons.exit(ngx, 403, "blocked")
    end
end

-- The variables $headgate_route_* are needed only if a configured format, such as that of the access log, reads them.
local function with_route_variables(handler, deps)
    local var, get, router = deps.ngx.var, deps.get, deps.router
    return function(scheme)
        local host = router:host(get("host") or "", deps.state:stamp())
        local route = host and router:match(host, get("uri", span.of))
        local source = route and route.source
        if source then
            -- Finding the configured path takes a search, so cache the result in the route.
            if not route.rule_path then
                local _, path = explain.rule(host, route)
                route.rule_path = path or ""
            end
            var.headgate_route_namespace = source[SOURCE_NAMESPACE]
            var.headgate_route_name = source[SOURCE_NAME]
            var.headgate_route_service = source[SOURCE_SERVICE]
            var.headgate_route_port = source[SOURCE_PORT]
            var.headgate_route_path = route.rule_path == "" and "/" or route.rule_path
        end
        return handler(scheme)
    end
end

-- A backend could mistake a client's X_Real_IP for the X-Real-IP that headgate sets.
local function without_lookalikes(handler, deps)
    local names = { "cdn-loop", "headgate-cluster", "x-headgate-call" }
    for _, list in ipairs({ deps.config.forwarding, deps.config.configured_headers }) do
        for _, name in ipairs(list) do
            names[#names + 1] = name
        end
    end
    local is_reserved = forwarding.reserved(names)
    return function(scheme)
        forwarding.clear_lookalikes(deps.ngx.req, is_reserved)
        return handler(scheme)
    end
end

function _M.around(handler, deps, on_blocked)
    if deps.config.request_rules then
        handler = with_request_rules(handler, deps, on_blocked)
    end
    if deps.config.route_variables then
        handler = with_route_variables(handler, deps)
    end
    if deps.config.odd_headers then
        handler = without_lookalikes(handler, deps)
    end
    return handler
end

--- The filters of a route run after the returned function.
function _M.header_filter(deps)
    local ngx, get = deps.ngx, deps.get
    -- For the errors of nginx and of backends, $headgate_reason is set only in the log phase.
    local function get_with_reason(name)
        if name == "headgate_reason" then
            return deps.failure_reason()
        end
        return get(name)
    end
    return function()
        local rules = deps.rules:get("global", deps.state:stamp())
        if not rules then
            return
        end
        -- Hide headers only in the responses of backends. The exception is Server, which nginx also adds to its own responses.
        local has_hidden_headers = rules.headers_to_hide[1] ~= nil
        local is_proxied = has_hidden_headers and get("upstream_addr")
        for _, name in ipairs(rules.headers_to_hide) do
            if is_proxied or lower(name) == "server" then
                ngx.header[name] = nil
                hsts.on_hide(ngx, name)
            end
        end
        for _, header in ipairs(rules.headers_to_set) do
            local value = header.expand_value(get_with_reason)
            ngx.header[header.name] = value ~= "" and value or nil
            hsts.on_replace(ngx, header.name)
        end
    end
end

return _M
