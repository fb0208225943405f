--- The request API that Lua plugins get. This "view" wraps the internal request object and validates all arguments. It is a stable
-- interface (docs/operations/plugins.md), even if the internal object changes.
--
-- A plugin's hooks are access (before the request is forwarded), header and body (for the response), log, and task (in the background).
-- Each hook receives the view, and plugins name it `r`.
--
-- Behind each view is a `state`, which belongs to one plugin in one request. The functions below receive it as their first argument:
--   state.r      the internal request, not to be confused with the plugin's `r`. A task has no request, so it gets a stand-in.
--   state.hook   the name of the running hook, or false between hooks
--   state.entry  the plugin's entry in the route's configuration, with fields such as `policy`, the name of the plugin's EdgePolicy
local budget = require "headgate.filter.plugins.budget"
local calls = require "headgate.filter.plugins.calls"
local cookies = require "headgate.pdk.cookies"
local credentials = require "headgate.pdk.credentials"
local headers = require "headgate.pdk.headers"
local networks = require "headgate.filter.plugins.networks"
local shared = require "headgate.filter.plugins.shared"
local unmap_ipv4 = require("headgate.pdk.text").unmapped
local whole_body = require("headgate.pdk.body").whole

local _M = {}

local MAX_BODY = 1024 * 1024
local MAX_CACHED_NAMES = 1000 -- header names
local MAX_KEY_BYTES = 64 -- a longer key of a counter is hashed
local NO_LIMIT = 0 -- makes ngx.req.get_headers and get_uri_args return all entries
local LEVELS = { error = "ERR", warn = "WARN", info = "NOTICE" }

local function set_of(words)
    local set = {}
    for word in words:gmatch("%S+") do
        set[word] = true
    end
    return set
end

local REQUEST_HOOKS = "access header body log"
local ALL_HOOKS = REQUEST_HOOKS .. " task"
local TASK_FIELDS = set_of "policy ctx" -- the only fields that a task may read, because it has no request

-- Plugins may not set the following headers, because the gateway controls them.
local FRAMING = "connection content-length keep-alive te trailer transfer-encoding upgrade "
local FORBIDDEN_IN_RESPONSE = set_of(FRAMING)
local FORBIDDEN_IN_REQUEST = set_of(FRAMING .. [[host expect proxy cdn-loop x-request-id x-real-ip
    x-forwarded-for x-forwarded-host x-forwarded-port x-forwarded-proto x-forwarded-scheme x-scheme
    x-original-forwarded-for x-original-forwarded-host]])

local function must(condition, why)
    if not condition then
        budget.blame(why)
    end
end

-- Caches the header names that have passed validation, because the validation uses a pattern, which LuaJIT cannot compile.
local known_headers, known_header_count = {}, 0

local function checked_name(name)
    if not known_headers[name] then
        must(type(name) == "string" and #name <= 256 and name:find("^[%w!#$%%&'*+.^_`|~-]+$"),
            "the name of the header is not valid")
        if known_header_count == MAX_CACHED_NAMES then
            known_headers, known_header_count = {}, 0
        end
        known_headers[name] = { lowercase = name:lower() }
        known_header_count = known_header_count + 1
    end
    return known_headers[name].lowercase
end

local function checked_value(name, value, forbidden_names)
    if forbidden_names[checked_name(name)] then
        budget.blame("the gateway writes " .. name .. " itself")
    end
    must(value == nil or type(value) == "string" or type(value) == "number",
        "the value of the header is not a string, a number or nil")
    return value and tostring(value)
end

local function check_status(status)
    local is_integer = type(status) == "number" and status % 1 == 0
    must(is_integer and status >= 200 and status <= 599, "the status is not a number from 200 to 599")
end

local function deep_copy(value)
    if type(value) ~= "table" then
        return value
    end
    local copy = {}
    for key, inner in pairs(value) do
        copy[key] = deep_copy(inner)
    end
    return copy
end

local FIELDS = {
    method = function() return ngx.req.get_method() end,
    scheme = function(state) return state.r:scheme() end,
    host = function(state) return state.r.get("host") end,
    path = function(state) return tostring(state.r.path) end,
    query = function(state) return state.r.get("args") or "" end,
    client = function(state) return state.r.get("remote_addr") end,
    id = function(state) return state.r.get("headgate_request_id") end,
    policy = function(state) return state.entry.policy end,
    status = function(state) return state.hook ~= "access" and ngx.status or nil end,
    duration = function() return ngx.now() - ngx.req.start_time() end,
}

function FIELDS.ctx(state)
    state.ctx = state.ctx or {}
    return state.ctx
end

--- r.claims holds the identity of the authenticated client, such as the claims of its JWT. Other requests and access checks share the
-- original table, so the plugin gets a copy, and cannot change their data.
function FIELDS.claims(state)
    local claims = state.r:claims_of(state.entry)
    -- state.settings outlives the request. Its field `claims` maps each original table to the plugin's copy, so each is copied only once.
    local copies = state.settings.claims
    if claims and not copies[claims] then
        copies[claims] = deep_copy(claims)
    end
    return claims and copies[claims]
end

--- Add a header that the plugin reads to the response cache's key. The plugin may authenticate the user by this header, so the response may
-- depend on it. Only the hook `access` matters, because the other hooks run after the key has been computed.
local function add_to_cache_key(state, lower_name)
    if state.hook == "access" then
        headers.add_to_key(state.r, lower_name)
    end
end

-- state.body caches the body, and is false if reading has failed.
local function read_body(state)
    if state.body == nil then
        if state.r.body_length() == 0 then
            state.body = ""
        else
            state.body = budget.wait(state, whole_body, state.r, MAX_BODY) or false
        end
    end
    if not state.body then
        return nil, "the body is larger than 1 MiB, or unreadable"
    end
    return state.body
end

local function register_request_getters(register_method)
    register_method("header", REQUEST_HOOKS, function(state, name)
        local lower_name = checked_name(name)
        local value, line_count = state.r:header(lower_name)
        if not value then
            -- The header may be a credential, such as an API key, that headgate has moved from the request to state.r.withheld.
            -- may_disclose decides whether this plugin may see it. For example, a Gateway's plugin may read the API key of a route, but a
            -- route's plugin may not read the API key of the Gateway.
            local may_read = state.hook == "access" and state.r.withheld and credentials.may_disclose(state.r, lower_name)
            return may_read and headers.joined(lower_name, state.r.withheld[lower_name]) or nil
        end
        add_to_cache_key(state, lower_name)
        if line_count > 1 then
            return headers.joined(lower_name, ngx.req.get_headers(NO_LIMIT)[lower_name])
        end
        return value
    end)

    register_method("headers", REQUEST_HOOKS, function(state)
        local value_by_name, names_for_cache_key = {}, {}
        for lower_name, values in pairs((ngx.req.get_headers(NO_LIMIT))) do
            value_by_name[lower_name] = headers.joined(lower_name, values)
            if state.r.cache then
                names_for_cache_key[#names_for_cache_key + 1] = lower_name
            end
        end
        table.sort(names_for_cache_key) -- so that the cache key is stable
        for _, lower_name in ipairs(names_for_cache_key) do
            add_to_cache_key(state, lower_name)
        end
        return value_by_name
    end)

    register_method("arg", REQUEST_HOOKS, function(_, name)
        local value = ngx.req.get_uri_args(NO_LIMIT)[name]
        -- nginx returns a list for a repeated parameter, and true for a parameter without "=".
        value = type(value) == "table" and value[1] or value
        return value == true and "" or value
    end)

    register_method("cookie", REQUEST_HOOKS, function(state, name)
        must(type(name) == "string", "the name of the cookie is not a string")
        local value = cookies.values(state.r.get("http_cookie"), name)[1]
        if value then
            add_to_cache_key(state, "cookie")
        end
        return value
    end)

    register_method("body", "access", read_body)
end

local function register_request_setters(register_method, pdk)
    register_method("set_header", "access", function(state, name, value)
        headers.set(state.r, name, checked_value(name, value, FORBIDDEN_IN_REQUEST))
        -- A request is proxied from one of two nginx locations: the faster "location /", or the route's own location (its "profile").
        -- "location /" drops the headers that are reserved for proxies, such as X-Forwarded-User. So if the plugin sets such a header,
        -- needs_profile tells the router to use the route's own location.
        local header = known_headers[name]
        if header.reserved == nil then
            header.reserved = pdk.reserved(header.lowercase) or false
        end
        if header.reserved then
            state.r.needs_profile = true
        end
    end)

    register_method("set_path", "access", function(state, path)
        local is_well_formed = type(path) == "string" and path:find("^/[^%c]*$")
        local has_dot_segment = is_well_formed and (path .. "/"):find("/%.%.?[/;]") -- "/." or "/..", followed by "/" or ";"
        must(is_well_formed and not has_dot_segment,
            "the path must begin with /, and have neither control characters nor dot segments")
        state.r:set_path(path)
        -- Suppose that a policy exempts /public from its checks. The router normally rejects a request for /public if a filter then changes
        -- the path to a protected one. A plugin is trusted to choose any path, so this flag turns that rejection off.
        state.r.path_set_by_plugin = true
    end)

    register_method("set_query", "access", function(state, query)
        must(type(query) == "string" and not query:find("[%c #]"),
            "the query is not a percent-encoded string")
        state.r:set_query(query)
    end)

    -- set_body raises errors instead of returning them, so that the backend never gets the old body without the plugin noticing.
    register_method("set_body", "access", function(state, body)
        must(type(body) == "string", "the body is not a string")
        local old_body, err = read_body(state)
        must(old_body, err)
        -- set_body_data works only after ngx.req.read_body. Our own read_body above skips that call for an empty body, so make it here.
        if not state.has_replaced_body then
            budget.wait(state, ngx.req.read_body)
        end
        ngx.req.set_body_data(body)
        state.body = body
        state.has_replaced_body = true
        state.r.needs_profile = true -- a new body, too, works only in the route's own location; see set_header above
    end)

    register_method("respond", "access", function(state, status, body, response_headers)
        check_status(status)
        must(body == nil or type(body) == "string", "the body is not a string")
        must(response_headers == nil or type(response_headers) == "table", "the headers are not a table")
        -- Besides its named fields, `response` is a list of header edits, such as response[1] = { "set", "Location", "/login" }.
        local response = { status = status, body = body }
        for name, value in pairs(response_headers or {}) do
            response[#response + 1] = { "set", name, checked_value(name, value, FORBIDDEN_IN_RESPONSE) }
            response.has_content_type = response.has_content_type or checked_name(name) == "content-type"
        end
        state.answer = response
        budget.stop()
    end)
end

local function register_response_methods(register_method)
    register_method("response_header", "header body log", function(_, name)
        local lower_name = checked_name(name)
        return headers.joined(lower_name, ngx.header[lower_name])
    end)

    register_method("set_response_header", "header", function(state, name, value)
        state.r.response.set(name, checked_value(name, value, FORBIDDEN_IN_RESPONSE))
    end)

    register_method("add_response_header", "header", function(state, name, value)
        must(value ~= nil, "the value is missing")
        state.r.response.add(name, checked_value(name, value, FORBIDDEN_IN_RESPONSE))
    end)

    register_method("set_status", "header", function(_, status)
        check_status(status)
        local old_has_body = ngx.status >= 200 and ngx.status ~= 204 and ngx.status ~= 304
        local new_has_body = status ~= 204 and status ~= 304
        must(old_has_body and new_has_body, "the status cannot be changed to or from one without a body, such as 204 or 304")
        ngx.status = status
    end)

    register_method("skip_body", "header", function(state) state.skips_body = true end)
end

local function check_lifetime(seconds, subject)
    local is_valid = type(seconds) == "number" and seconds >= 0.001 and seconds <= shared.MAX_TTL
    if not is_valid then
        budget.blame("write the lifetime of the " .. subject .. " in seconds, at most 31 days")
    end
end

local function check_shared_value(value, seconds)
    local kind = type(value)
    if value ~= nil then
        must(kind == "string" or kind == "number" or kind == "boolean",
            "the value is not a string, a number, a boolean or nil; use json.encode for a table")
        must(kind ~= "string" or #value <= shared.MAX_STRING_BYTES, "the value is over 3900 bytes")
        check_lifetime(seconds, "value")
    end
end

local function register_storage_methods(register_method, pdk)
    local function checked_storage(state, key_or_set_name)
        must(type(key_or_set_name) == "string", "the key, or the name of the set, is not a string")
        state.entry.shared = state.entry.shared or shared.new(pdk, state.entry)
        return state.entry.shared
    end

    register_method("get_shared", ALL_HOOKS, function(state, key)
        return checked_storage(state, key):get(key)
    end)

    register_method("set_shared", ALL_HOOKS, function(state, key, value, seconds)
        check_shared_value(value, seconds)
        return checked_storage(state, key):set(key, value, seconds)
    end)

    register_method("get_network", ALL_HOOKS, function(state, set_name, network)
        return checked_storage(state, set_name):get_network(set_name, network)
    end)

    register_method("set_network", ALL_HOOKS, function(state, set_name, network, value, seconds)
        check_shared_value(value, seconds)
        return checked_storage(state, set_name):set_network(set_name, network, value, seconds)
    end)

    register_method("match_network", ALL_HOOKS, function(state, set_name, address)
        if address ~= nil then
            return checked_storage(state, set_name):match_network(set_name, networks.parse_address(address))
        end
        must(state.hook ~= "task", "a task has no client; pass an IP address as an argument")
        return checked_storage(state, set_name):match_network(set_name, unmap_ipv4(state.r.get("binary_remote_addr") or ""))
    end)
end

local function register_utility_methods(register_method, pdk)
    local http = calls.new(pdk)

    register_method("call", "access task", http.call)
    register_method("send", ALL_HOOKS, http.send)
    register_method("each_item", "task", http.each_item)
    register_method("each_line", "task", http.each_line)

    -- Add an amount to a counter, and return its new value. Without an amount, only read it. A new counter starts at 0.
    register_method("count", ALL_HOOKS, function(state, key, amount, seconds)
        must(type(key) == "string", "the key is not a string")
        -- Prefix the key with the plugin's title, such as "plugin geo of policy shop/web", to keep the counters of different plugins and
        -- policies apart.
        local store_key
        if #key > MAX_KEY_BYTES then
            store_key = state.entry.title .. "#" .. pdk.sign(key) -- a hash; the "#" keeps it from equaling a short key
        else
            store_key = state.entry.title .. ":" .. key
        end
        local counters = state.entry.store
        if amount == nil then
            return counters:get(store_key) or 0
        end
        local is_finite = type(amount) == "number" and amount - amount == 0 -- for NaN and infinity, the difference is NaN
        must(is_finite, "the amount is not a number")
        check_lifetime(seconds, "counter")
        local value, err = counters:incr(store_key, amount, 0, seconds)
        must(value, err)
        return value
    end)

    register_method("log", ALL_HOOKS, function(state, level, text)
        must(LEVELS[level] and type(text) == "string", 'write "error", "warn" or "info" and a text')
        ngx.log(ngx[LEVELS[level]], state.entry.title, ": ", (text:gsub("%c", " ")))
    end)
end

local function wrap_method(name, allowed_hooks, f)
    return function(view, arg1, arg2, arg3, arg4) -- no method has more arguments
        local state = type(view) == "table" and view[1]
        if type(state) ~= "table" then
            error(("write r:%s with a colon"):format(name), 2)
        elseif not allowed_hooks[state.hook] then
            -- The method is not allowed in the running hook, or no hook is running because the plugin has saved another request's view.
            error(("r:%s cannot be used in %s"):format(name,
                state.hook and "the hook " .. state.hook or "another request"), 2)
        end
        local result, err = f(state, arg1, arg2, arg3, arg4)
        -- Return exactly one value on success. An extra nil would change the meaning of a plugin's call such as table.insert(t, r:body()):
        -- with three arguments, table.insert takes the second for a position.
        if err == nil then
            return result
        end
        return result, err
    end
end

--- A view is { state }.
function _M.metatable(pdk)
    local methods = {}
    local function register_method(name, hooks, f)
        methods[name] = wrap_method(name, set_of(hooks), f)
    end
    register_request_getters(register_method)
    register_request_setters(register_method, pdk)
    register_response_methods(register_method)
    register_storage_methods(register_method, pdk)
    register_utility_methods(register_method, pdk)
    return {
        __index = function(view, name)
            if methods[name] then
                return methods[name]
            elseif not FIELDS[name] then
                error(("there is no r.%s; see docs/operations/plugins.md"):format(tostring(name)), 2)
            end
            local state = view[1]
            if not state.hook then -- the plugin has kept a view past its hook; nginx may have reused that request's memory
                error(("r.%s cannot be used in another request"):format(name), 2)
            elseif state.hook == "task" and not TASK_FIELDS[name] then
                error(("r.%s cannot be used in the hook task"):format(name), 2)
            end
            local value = FIELDS[name](state)
            return value
        end,
        __newindex = function(_, name)
            error(("r.%s cannot be set; keep values in r.ctx"):format(tostring(name)), 2)
        end,
    }, methods, FIELDS
end

return _M
