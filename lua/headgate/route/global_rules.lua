--- Applies the administrator's rules for all hosts (model.GlobalRules in Go), such as blocked client IPs and extra response headers.
-- Each feature wraps the request handler only if nginx.conf enables it, so unused features cost nothing.
-- The parameter `deps`, which most functions take, is described at _M.around().
local address_list = require "headgate.http.address_list"
local explain = require "headgate.route.explain"
local forwarding = require "headgate.http.forwarding"
local reasons = require "headgate.telemetry.reason"
local span = require "headgate.ffi.span"
local template = require "headgate.pdk.template"

local lower, match = string.lower, string.match

local _M = {}

local NONE = {}

-- Parse patterns in the syntax of nginx's map: "~regex", "~*case-insensitive regex", or plain text. The result lists
-- { regex, options } pairs, and has the set of lower-case plain texts in its field `texts`.
-- For example, { "~*bot", "Curl" } becomes { { "bot", "ijo" }, texts = { curl = true }, has_texts = true }.
local function parse_patterns(list)
    if not list then
        return nil
    end
    local built = { texts = {} }
    for _, pattern in ipairs(list) do
        local star, regex = match(pattern, "^~(%*?)(.*)$")
        if regex then
            -- The options of ngx.re: j enables the JIT, o caches the compiled regex, and i ignores case.
            built[#built + 1] = { regex, star == "" and "jo" or "ijo" }
        else
            built.texts[lower(pattern)] = true
            built.has_texts = true
        end
    end
    return built
end

-- Resolves every placeholder of a header template, such as $host, as an nginx variable.
-- template.compile() looks up each placeholder's name in this table, and gets a function that reads the value for the current request.
local NGINX_VARIABLES = setmetatable({}, { __index = function(_, name)
    return function(get) return get(name) or "" end
end })

--- Convert the rules, as decoded from the daemon's JSON, into the form that this module uses.
function _M.build(decoded)
    local headers = {}
    for i, line in ipairs(decoded.setHeaders or NONE) do
        local name, value = match(line, "^(.-): (.*)$") -- for example "X-Served-For: $host"
        local hsts = lower(name) == "strict-transport-security"
        headers[i] = { name = name, fill = template.compile(value, NGINX_VARIABLES), hsts = hsts }
    end
    return {
        -- `admitted` is the list of allowed client IPs. `unlogged` has the patterns of URLs that are left out of the access log.
        admitted = decoded.admitted and address_list.build(decoded.admitted),
        user_agents = parse_patterns(decoded.userAgents), referers = parse_patterns(decoded.referers),
        unlogged = parse_patterns(decoded.unlogged),
        headers = headers, hidden = decoded.hiddenHeaders or NONE,
    }
end

-- Wrap the handler so that blocked client IPs, user agents and referers get 403, and unlogged URLs stay out of the access log.
local function with_request_rules(handler, deps, on_blocked)
    local ngx, get = deps.ngx, deps.get

    --- Test an nginx variable, such as "http_referer", against a result of parse_patterns().
    -- @return true for a match; an error message if a regex fails, which also blocks the request (fail closed)
    local function matches(list, variable)
        if not list then
            return false
        end
        -- A span points into nginx's memory, which avoids a copy. span.look_up(table, span) is the equivalent of table[text].
        local text = get(variable, span.of) or ""
        local regex_count = text == "" and 0 or #list -- as in nginx, no regex matches the empty text
        for i = 1, regex_count do
            local regex, options = list[i][1], list[i][2]
            local found, _, err = deps.re.find(text, regex, options)
            if err and match(err, "compile") then
                deps.report:failed("setting/global", "regex: " .. err)
            end
            if found or err then
                return err or true
            end
        end
        return list.has_texts and span.look_up(list.texts, text:lower())
    end

    local function block_reason(rules)
        if rules.admitted and not address_list.admits(rules.admitted, get("binary_remote_addr")) then
            return "the client's address is blocked for all hosts (block.cidrs, block-cidrs)"
        elseif matches(rules.user_agents, "http_user_agent") then
            return "the User-Agent is blocked for all hosts (block.userAgents, block-user-agents)"
        elseif matches(rules.referers, "http_referer") then
            return "the Referer is blocked for all hosts (block.referers, block-referers)"
        end
    end

    return function(scheme)
        local rules = deps.rules:get("global", deps.state:stamp())
        if not rules then
            return reasons.exit(ngx, 503, "not-loaded")
        end
        -- Compare with true, so that a request is still logged if a regex fails.
        if matches(rules.unlogged, "request_uri") == true then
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

-- Set the $headgate_route_* variables. A route's source is { kind, namespace, name, service, port }.
local function with_route_variables(handler, deps)
    local var, get, router = deps.ngx.var, deps.get, deps.router
    return function(scheme)
        local host = router:host(get("host") or "", deps.state:stamp())
        local route = host and router:match(host, get("uri", span.of))
        local source = route and route.source
        if source then
            -- Look up the path of the route's rule once, and cache it in the route.
            if not route.rule_path then
                local _, path = explain.rule(host, route)
                route.rule_path = path or ""
            end
            var.headgate_route_namespace, var.headgate_route_name = source[2], source[3]
            var.headgate_route_service, var.headgate_route_port = source[4], source[5]
            var.headgate_route_path = route.rule_path == "" and "/" or route.rule_path
        end
        return handler(scheme)
    end
end

-- Remove alternative spellings of trusted headers, such as X_Real_IP, which a backend could mistake for X-Real-IP.
local function without_lookalikes(handler, deps)
    local names = { "cdn-loop", "headgate-cluster", "x-headgate-call" }
    for _, list in ipairs({ deps.config.forwarding, deps.config.configured_headers }) do
        for _, name in ipairs(list) do
            names[#names + 1] = name
        end
    end
    local reserved = forwarding.reserved(names)
    return function(scheme)
        forwarding.clear_lookalikes(deps.ngx.req, reserved)
        return handler(scheme)
    end
end

--- Wrap the request handler with the enabled rules.
-- @tparam function handler function(scheme), see request.lua
-- @tparam table deps
--   ngx              the ngx API
--   get              reads an nginx variable
--   re               runs regexes, like ngx.re
--   config           the settings from nginx.conf
--   state            the pushed configuration; its stamp() identifies the current version
--   report           reports a regex that does not compile
--   restart_regexes  resets the request's time budget for regexes; see regex_time.lua
--   rules            the collection that holds the result of build()
--   router           a router whose hosts have all their fields (router.build_whole_host)
-- @tparam function|nil on_blocked on_blocked(reason) is called for each blocked request
-- @treturn function
function _M.around(handler, deps, on_blocked)
    if deps.config.request_rules then
        handler = with_request_rules(handler, deps, on_blocked)
    end
    if deps.config.route_variables then
        handler = with_route_variables(handler, deps)
    end
    if deps.config.odd_headers then -- nginx accepts header names such as X_Real_IP
        handler = without_lookalikes(handler, deps)
    end
    return handler
end

--- Make the function that sets the headers of every response. The filters of a route run after it.
-- @tparam table deps the same as for around()
function _M.header_filter(deps)
    local ngx, get = deps.ngx, deps.get
    return function()
        local rules = deps.rules:get("global", deps.state:stamp())
        if not rules then
            return
        end
        -- Hide headers only in the responses of backends. The exception is Server, which nginx also adds to its own responses.
        local has_hidden_headers = rules.hidden[1] ~= nil
        local is_proxied = has_hidden_headers and get("upstream_addr")
        for _, name in ipairs(rules.hidden) do
            if is_proxied or lower(name) == "server" then
                ngx.header[name] = nil
            end
        end
        for _, header in ipairs(rules.headers) do
            local value = header.fill(get)
            ngx.header[header.name] = value ~= "" and value or nil
            -- nginx.conf adds its default Strict-Transport-Security header while $headgate_secure is "1".
            if header.hsts and get("headgate_secure") == "1" then
                ngx.var.headgate_secure = "" -- otherwise nginx would add a second HSTS header
            end
        end
    end
end

return _M
