--- The request as plugins see it: a view of the r of filters that checks its arguments, and that
-- stays as it is when the PDK changes. It is a stable interface: see docs/reference/plugins.md.
-- A view holds only its state: r, entry (of the route), use (handler.lua), hook (the running one).
-- In the hook task there is no request, and r is pdk.background().
local budget = require "headgate.filter.plugins.budget"
local calls = require "headgate.filter.plugins.calls"
local cookies = require "headgate.pdk.cookies"
local credentials = require "headgate.pdk.credentials"
local headers = require "headgate.pdk.headers"
local networks = require "headgate.filter.plugins.networks"
local shared = require "headgate.filter.plugins.shared"
local unmapped = require("headgate.pdk.text").unmapped
local whole_body = require("headgate.pdk.body").whole

local _M = {}

local MOST_BODY = 1024 * 1024
local MOST_NAMES, LONGEST_KEY = 1000, 64
local LEVELS = { error = "ERR", warn = "WARN", info = "NOTICE" }

local function set_of(words)
    local set = {}
    for word in words:gmatch("%S+") do
        set[word] = true
    end
    return set
end

-- A method can be used in the hooks of a request, unless it names others.
local REQUEST_HOOKS = "access header body log"
local ALL_HOOKS = REQUEST_HOOKS .. " task"
local TASK_FIELDS = set_of "policy ctx"

local FRAMING = "connection content-length keep-alive te trailer transfer-encoding upgrade "
local FIXED_IN_RESPONSE = set_of(FRAMING)
local FIXED_IN_REQUEST = set_of(FRAMING .. [[host expect proxy cdn-loop x-request-id x-real-ip
    x-forwarded-for x-forwarded-host x-forwarded-port x-forwarded-proto x-forwarded-scheme x-scheme
    x-original-forwarded-for x-original-forwarded-host]])

local function must(holds, why)
    if not holds then
        budget.blame(why)
    end
end

-- What is known of valid names of headers. LuaJIT compiles neither patterns nor short loops well.
local names, known = {}, 0

--- @treturn string the name in lower case
local function key_of(name)
    if not names[name] then
        must(type(name) == "string" and #name <= 256 and name:find("^[%w!#$%%&'*+.^_`|~-]+$"),
            "the name of the header is not valid")
        if known == MOST_NAMES then
            names, known = {}, 0
        end
        names[name], known = { key = name:lower() }, known + 1
    end
    return names[name].key
end

--- Check a header that is to be written.
local function value_for(name, value, fixed)
    if fixed[key_of(name)] then
        budget.blame("the gateway writes " .. name .. " itself")
    end
    must(value == nil or type(value) == "string" or type(value) == "number",
        "the value of the header is not a string, a number or nil")
    return value and tostring(value)
end

local function check_status(status)
    must(type(status) == "number" and status % 1 == 0 and status >= 200 and status <= 599,
        "the status is not a number from 200 to 599")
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
    scheme = function(s) return s.r:scheme() end,
    host = function(s) return s.r.get("host") end,
    path = function(s) return tostring(s.r.path) end,
    query = function(s) return s.r.get("args") or "" end,
    client = function(s) return s.r.get("remote_addr") end,
    id = function(s) return s.r.get("headgate_request_id") end,
    policy = function(s) return s.entry.policy end,
    status = function(s) return s.hook ~= "access" and ngx.status or nil end,
    duration = function() return ngx.now() - ngx.req.start_time() end,
}

function FIELDS.ctx(s)
    s.ctx = s.ctx or {}
    return s.ctx
end

--- Other requests and checks share the claims, so each use of a plugin gets its own copy.
function FIELDS.claims(s)
    local claims, copies = s.r:claims_of(s.entry), s.use.claims
    if claims and not copies[claims] then
        copies[claims] = deep_copy(claims)
    end
    return claims and copies[claims]
end

--- The plugin may verify a user by this header and leave it as it is, for the backend to read.
local function decides_by(s, key)
    if s.hook == "access" then
        headers.add_to_key(s.r, key)
    end
end

local function read_body(s)
    if s.body == nil then
        s.body = s.r.body_length() == 0 and ""
            or budget.wait(s, whole_body, s.r, MOST_BODY) or false
    end
    return s.body or nil, not s.body and "the body is larger than 1 MiB, or unreadable" or nil
end

local function add_readers(method)
    method("header", nil, function(s, name)
        local key = key_of(name)
        local value, count = s.r:header(key)
        if not value then
            local disclosed = s.hook == "access" and s.r.withheld
                and credentials.may_disclose(s.r, key)
            return disclosed and headers.joined(key, s.r.withheld[key]) or nil
        end
        decides_by(s, key)
        if count > 1 then
            return headers.joined(key, ngx.req.get_headers(0)[key])
        end
        return value
    end)

    method("headers", nil, function(s)
        local all, keys = {}, {}
        for key, values in pairs((ngx.req.get_headers(0))) do
            all[key], keys[#keys + 1] = headers.joined(key, values), s.r.cache and key
        end
        table.sort(keys)
        for _, key in ipairs(keys) do
            decides_by(s, key)
        end
        return all
    end)

    method("arg", nil, function(_, name)
        local value = ngx.req.get_uri_args(0)[name]
        value = type(value) == "table" and value[1] or value
        return value == true and "" or value
    end)

    method("cookie", nil, function(s, name)
        must(type(name) == "string", "the name of the cookie is not a string")
        local value = cookies.values(s.r.get("http_cookie"), name)[1]
        if value then
            decides_by(s, "cookie")
        end
        return value
    end)

    method("body", "access", read_body)
end

local function add_changes(method, pdk)
    method("set_header", "access", function(s, name, value)
        headers.set(s.r, name, value_for(name, value, FIXED_IN_REQUEST))
        local header = names[name]
        if header.reserved == nil then
            header.reserved = pdk.reserved(header.key) or false
        end
        if header.reserved then
            s.r.needs_profile = true
        end
    end)

    method("set_path", "access", function(s, path)
        must(type(path) == "string" and path:find("^/[^%c]*$")
            and not (path .. "/"):find("/%.%.?[/;]"),
            "the path must begin with /, and have neither control characters nor dot segments")
        s.r:set_path(path)
        s.r.path_set_by_plugin = true -- the checks of the new path do not apply
    end)

    method("set_query", "access", function(s, query)
        must(type(query) == "string" and not query:find("[%c #]"),
            "the query is not a percent-encoded string")
        s.r:set_query(query)
    end)

    -- It raises an error instead of returning one: the backend must not get the old body unnoticed.
    method("set_body", "access", function(s, body)
        must(type(body) == "string", "the body is not a string")
        must(read_body(s))
        if not s.replaces_body then -- nginx replaces only a body that it has read, even if empty
            budget.wait(s, ngx.req.read_body)
        end
        ngx.req.set_body_data(body)
        s.body, s.replaces_body = body, true
        s.r.needs_profile = true
    end)

    method("respond", "access", function(s, status, body, fields)
        check_status(status)
        must(body == nil or type(body) == "string", "the body is not a string")
        must(fields == nil or type(fields) == "table", "the headers are not a table")
        local answer = { status = status, body = body }
        for name, value in pairs(fields or {}) do
            answer[#answer + 1] = { "set", name, value_for(name, value, FIXED_IN_RESPONSE) }
            answer.typed = answer.typed or key_of(name) == "content-type"
        end
        s.answer = answer
        budget.stop()
    end)
end

local function add_response(method)
    method("response_header", "header body log", function(_, name)
        local key = key_of(name)
        return headers.joined(key, ngx.header[key])
    end)

    method("set_response_header", "header", function(s, name, value)
        s.r.response.set(name, value_for(name, value, FIXED_IN_RESPONSE))
        if key_of(name) == "strict-transport-security" then
            s.r:replace_hsts()
        end
    end)

    method("add_response_header", "header", function(s, name, value)
        must(value ~= nil, "the value is missing")
        s.r.response.add(name, value_for(name, value, FIXED_IN_RESPONSE))
    end)

    method("set_status", "header", function(_, status)
        check_status(status)
        must(ngx.status >= 200 and ngx.status ~= 204 and ngx.status ~= 304 and status ~= 204
            and status ~= 304, "a status that has no body can neither be set nor replaced")
        ngx.status = status
    end)

    method("skip_body", "header", function(s) s.skips_body = true end)
end

local function check_lifetime(seconds, of)
    if not (type(seconds) == "number" and seconds >= 0.001 and seconds <= shared.MOST_SECONDS) then
        budget.blame("write the lifetime of the " .. of .. " in seconds, at most 31 days")
    end
end

local function check_shared_value(value, seconds)
    local kind = type(value)
    if value ~= nil then
        must(kind == "string" or kind == "number" or kind == "boolean",
            "the value is not a string, a number, a boolean or nil; use json.encode for a table")
        must(kind ~= "string" or #value <= shared.LONGEST_TEXT, "the value is over 3900 bytes")
        check_lifetime(seconds, "value")
    end
end

local function add_shared(method, pdk)
    local function shared_of(s, name)
        must(type(name) == "string", "the key, or the name of the set, is not a string")
        s.entry.shared = s.entry.shared or shared.new(pdk, s.entry)
        return s.entry.shared
    end

    method("get_shared", ALL_HOOKS, function(s, key)
        return shared_of(s, key):get(key)
    end)

    method("set_shared", ALL_HOOKS, function(s, key, value, seconds)
        check_shared_value(value, seconds)
        return shared_of(s, key):set(key, value, seconds)
    end)

    method("get_network", ALL_HOOKS, function(s, set, network)
        return shared_of(s, set):get_network(set, network)
    end)

    method("set_network", ALL_HOOKS, function(s, set, network, value, seconds)
        check_shared_value(value, seconds)
        return shared_of(s, set):set_network(set, network, value, seconds)
    end)

    method("match_network", ALL_HOOKS, function(s, set, address)
        if address ~= nil then
            return shared_of(s, set):match_network(set, networks.parse_address(address))
        end
        must(s.hook ~= "task", "a task has no client; write the address")
        return shared_of(s, set):match_network(set, unmapped(s.r.get("binary_remote_addr") or ""))
    end)
end

local function add_services(method, pdk)
    local http = calls.new(pdk)

    method("call", "access task", http.call)
    method("send", ALL_HOOKS, http.send)
    method("each_item", "task", http.each_item)
    method("each_line", "task", http.each_line)

    method("count", ALL_HOOKS, function(s, key, amount, seconds)
        must(type(key) == "string", "the key is not a string")
        key = s.entry.title .. (#key > LONGEST_KEY and "#" .. pdk.sign(key) or ":" .. key)
        local counters = s.entry.store
        if amount == nil then
            return counters:get(key) or 0
        end
        must(type(amount) == "number" and amount - amount == 0, "the amount is not a number")
        check_lifetime(seconds, "counter")
        local value, err = counters:incr(key, amount, 0, seconds)
        must(value, err)
        return value
    end)

    method("log", ALL_HOOKS, function(s, level, text)
        must(LEVELS[level] and type(text) == "string", 'write "error", "warn" or "info" and a text')
        ngx.log(ngx[LEVELS[level]], s.entry.title, ": ", (text:gsub("%c", " ")))
    end)
end

--- Make a method of a function that takes the state.
-- @tparam table hooks the set of those that may call it
local function checked(name, hooks, f)
    return function(view, a, b, c, d)
        local s = type(view) == "table" and view[1]
        if type(s) ~= "table" then
            error(("write r:%s with a colon"):format(name), 2)
        elseif not hooks[s.hook] then
            error(("r:%s cannot be used in %s"):format(name,
                s.hook and "the hook " .. s.hook or "another request"), 2)
        end
        local result, err = f(s, a, b, c, d)
        if err == nil then -- a second result would become an argument in table.insert(t, r:body())
            return result
        end
        return result, err
    end
end

--- Make the metatable of views. A view is { state }.
-- @treturn table
-- @treturn table the methods by name
-- @treturn table the fields by name
function _M.metatable(pdk)
    local methods = {}
    local function method(name, hooks, f)
        methods[name] = checked(name, set_of(hooks or REQUEST_HOOKS), f)
    end
    add_readers(method)
    add_changes(method, pdk)
    add_response(method)
    add_shared(method, pdk)
    add_services(method, pdk)
    return {
        __index = function(view, name)
            if methods[name] then
                return methods[name]
            elseif not FIELDS[name] then
                error(("there is no r.%s; see docs/reference/plugins.md"):format(tostring(name)), 2)
            elseif not view[1].hook then -- nginx may have given its memory to another request
                error(("r.%s cannot be used in another request"):format(name), 2)
            elseif view[1].hook == "task" and not TASK_FIELDS[name] then
                error(("r.%s cannot be used in the hook task"):format(name), 2)
            end
            local value = FIELDS[name](view[1])
            return value
        end,
        __newindex = function(_, name)
            error(("r.%s cannot be set; keep values in r.ctx"):format(tostring(name)), 2)
        end,
    }, methods, FIELDS
end

return _M
