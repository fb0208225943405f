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
--   router           finds the host and the route of a request. This router keeps route.source, which the default router drops.
local address_list = require "headgate.http.address_list"
local explain = require "headgate.route.explain"
local forwarding = require "headgate.http.forwarding"
local reasons = require "headgate.telemetry.reason"
local span = require "headgate.ffi.span"
local template = require "headgate.pdk.template"

local lower, match = string.lower, string.match

local _M = {}

local NONE = {}
-- The positions in route.source, which describes the Kubernetes object and the backend of a route.
local SOURCE_NAMESPACE, SOURCE_NAME, SOURCE_SERVICE, SOURCE_PORT = 2, 3, 4, 5

-- Parse patterns in the syntax of nginx's map: "~regex", "~*case-insensitive regex", or a literal text, whose case is ignored.
-- For example, { "~*bot", "Curl" } gives regexes = { { regex = "bot", options = "ijo" } } and literals = { curl = true }.
local function parse_patterns(list)
    if not list then
        return nil
    end
    local patterns = { regexes = {}, literals = {} }
    for _, pattern in ipairs(list) do
        local star, regex = match(pattern, "^~(%*?)(.*)$")
        if regex then
            -- The options of ngx.re: j enables the JIT, o caches the compiled regex, and i ignores case.
            table.insert(patterns.regexes, { regex = regex, options = star == "" and "jo" or "ijo" })
        else
            patterns.literals[lower(pattern)] = true
            patterns.has_literals = true
        end
    end
    return patterns
end

-- A header's value may contain nginx variables, as in "${host}". template.compile() needs a table with a reader function for each variable.
-- This table makes up a reader for any name: VARIABLE_READERS.host(get) returns get("host"). header_filter supplies `get` when it
-- expands the value.
local VARIABLE_READERS = setmetatable({}, { __index = function(_, name)
    return function(get) return get(name) or "" end
end })

--- Convert the rules, as decoded from the daemon's JSON, into the form that this module uses.
function _M.build(decoded)
    local headers = {}
    for i, line in ipairs(decoded.setHeaders or NONE) do
        local name, value = match(line, "^(.-): (.*)$") -- for example "X-Served-For: ${host}"
        headers[i] = {
            name = name,
            expand_value = template.compile(value, VARIABLE_READERS),
            is_hsts = lower(name) == "strict-transport-security",
        }
    end
    return {
        -- Each of the next four fields is nil if the administrator has not configured that rule.
        allowed_ips = decoded.admitted and address_list.build(decoded.admitted), -- decides which client IPs may connect
        blocked_user_agents = parse_patterns(decoded.userAgents),
        blocked_referers = parse_patterns(decoded.referers),
        unlogged_urls = parse_patterns(decoded.unlogged),
        headers_to_set = headers,
        headers_to_hide = decoded.hiddenHeaders or NONE,
    }
end

-- Wrap the handler so that blocked client IPs, user agents and referers get 403, and unlogged URLs stay out of the access log.
local function with_request_rules(handler, deps, on_blocked)
    local ngx, get = deps.ngx, deps.get

    --- Test an nginx variable, such as "http_referer", against a result of parse_patterns().
    -- @return one of three results: true for a match, nil or false for no match, or an error message if a regex fails. The message is a
    -- true value, so a caller that must tell it from a match compares with `true`.
    local function matches(patterns, variable)
        if not patterns then
            return false
        end
        -- Passing span.of makes `get` return a span, which is a string-like view of nginx's memory that avoids a copy.
        local text = get(variable, span.of) or ""
        local regexes = patterns.regexes
        local regex_count = text == "" and 0 or #regexes -- as in nginx, no regex matches the empty text
        for i = 1, regex_count do
            local found, _, err = deps.re.find(text, regexes[i].regex, regexes[i].options)
            if err then
                if match(err, "compile") then -- The regex itself is invalid, so report it as a problem of the settings.
                    deps.report:failed("setting/global", "regex: " .. err)
                end
                return err
            end
            if found then
                return true
            end
        end
        -- span.look_up(t, key) returns t[key], and also accepts a span as the key.
        return patterns.has_literals and span.look_up(patterns.literals, text:lower())
    end

    -- Return why the request is blocked, or nil. A regex that fails blocks the request too (fail closed).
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
            return reasons.exit(ngx, 503, "not-loaded") -- ends the request, and records the reason for the logs
        end
        -- A regex that fails must not hide the request from the log, so only a real match (true) counts here.
        if matches(rules.unlogged_urls, "request_uri") == true then
            ngx.var.headgate_log = "0" -- nginx.conf writes the access log only if this variable is not "0"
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

-- Wrap the handler so that it sets the nginx variables $headgate_route_*, which describe the request's route. They are needed only if a
-- configured format, such as that of the access log, reads them.
local function with_route_variables(handler, deps)
    local var, get, router = deps.ngx.var, deps.get, deps.router
    return function(scheme)
        local host = router:host(get("host") or "", deps.state:stamp())
        local route = host and router:match(host, get("uri", span.of))
        local source = route and route.source
        if source then
            -- Find the path that the route was configured with, such as "/cart". That takes a search, so cache the result in the route.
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

-- Wrap the handler so that it removes alternative spellings of trusted headers from the request. For example, a backend could
-- mistake a client's X_Real_IP for the X-Real-IP that headgate sets.
local function without_lookalikes(handler, deps)
    -- The trusted headers are headgate's own, the forwarding headers, and the headers that the administrator has configured.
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

--- Wrap the request handler with the enabled rules.
-- @tparam function handler handles a request; its argument is the scheme, "http" or "https" (see request.lua)
-- @tparam function|nil on_blocked on_blocked(reason) is called for each blocked request
-- @treturn function
function _M.around(handler, deps, on_blocked)
    if deps.config.request_rules then
        handler = with_request_rules(handler, deps, on_blocked)
    end
    if deps.config.route_variables then
        handler = with_route_variables(handler, deps)
    end
    if deps.config.odd_headers then -- set if nginx is configured to accept header names such as X_Real_IP
        handler = without_lookalikes(handler, deps)
    end
    return handler
end

--- Make the function that sets and hides the headers of every response. The filters of a route run after that function.
function _M.header_filter(deps)
    local ngx, get = deps.ngx, deps.get
    return function()
        local rules = deps.rules:get("global", deps.state:stamp())
        if not rules then
            return
        end
        -- Hide headers only in the responses of backends. The exception is Server, which nginx also adds to its own responses.
        local has_hidden_headers = rules.headers_to_hide[1] ~= nil
        local is_proxied = has_hidden_headers and get("upstream_addr") -- The variable is read only if it is needed.
        for _, name in ipairs(rules.headers_to_hide) do
            if is_proxied or lower(name) == "server" then
                ngx.header[name] = nil
            end
        end
        for _, header in ipairs(rules.headers_to_set) do
            local value = header.expand_value(get)
            ngx.header[header.name] = value ~= "" and value or nil -- An empty value removes the header.
            -- The administrator's Strict-Transport-Security header replaces the default one. nginx.conf adds the default while
            -- $headgate_secure is "1", so clear that variable.
            if header.is_hsts and get("headgate_secure") == "1" then
                ngx.var.headgate_secure = ""
            end
        end
    end
end

return _M
