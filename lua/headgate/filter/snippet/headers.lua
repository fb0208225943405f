--- Applies the header directives of nginx configuration snippets, such as proxy_set_header and more_set_headers. Each directive is a
-- `rule` (model.HeaderRule in Go): rule.name is the header, rule.key is its name in lower case, and rule.value(r) computes the value
-- for the request `r`. r.get(name) reads an nginx variable.
--
-- For example, `more_set_headers -s 404 "X-Host: $host"` is a rule with the name "X-Host" and statuses = { [404] = true }.
local normalize_to_dashes = require("headgate.pdk.headers").dashed
local identity_setter = require("headgate.pdk.credentials").identity_setter
local set_request_header = require("headgate.pdk.headers").set
local text = require "headgate.pdk.text"

local percent_encode = text.encode
local header_variable = text.header_variable -- gives the nginx variable of a request header, such as "http_x_user" for X-User
local lower, match, sub = string.lower, string.match, string.sub

local _M = {}

local EMPTY = {}
local ALSO_LOOKALIKES = true -- the last argument of matching_names: also match spellings such as X_Debug_A for X-Debug-A
local CONTROL_CHARS = "[%z\1-\8\10-\31\127]" -- all but the tab
-- A wildcard rule never touches these headers, because the proxy needs them to frame and route messages and to detect loops.
local EXEMPT_FROM_WILDCARDS = {
    ["cdn-loop"] = true, connection = true, ["content-length"] = true, host = true,
    ["transfer-encoding"] = true, upgrade = true,
}

-- Compute a rule's value, and percent-encode control characters, which could inject a header. An empty value becomes nil, which
-- removes the header.
local function value_of(r, rule)
    local value = rule.value(r)
    return value ~= "" and percent_encode(value, CONTROL_CHARS) or nil
end

--- Extract the media type from a Content-Type, for example "text/html" from "Text/HTML; charset=utf-8".
function _M.media_type(content_type)
    return lower(match(tostring(content_type), "^[^; ]*"))
end

--- Call apply(r, rule) for each rule in one list of a scope. A scope is a block of the snippet, such as a location, and has several lists
-- of rules. scope.outer is the enclosing block, whose rules run first.
function _M.for_each_rule(r, scope, list_name, apply)
    if scope then
        _M.for_each_rule(r, scope.outer, list_name, apply)
        for _, rule in ipairs(scope[list_name] or EMPTY) do
            apply(r, rule)
        end
    end
end

--- Return the header names that a rule applies to. A name such as "X-Debug-*" matches all present headers with that prefix. With
-- also_lookalikes, it also matches spellings such as X_Debug_A, which CGI backends cannot tell from X-Debug-A.
local function matching_names(rule, get_headers, also_lookalikes)
    if sub(rule.key, -1) ~= "*" then
        return { rule.name }
    end
    local prefix = sub(rule.key, 1, -2)
    local found = {}
    for name in pairs((get_headers(0))) do -- 0 means no limit on their number
        local start = sub(name, 1, #prefix)
        local matches = start == prefix
        if not matches and also_lookalikes then
            matches = normalize_to_dashes(start) == prefix
        end
        if matches and not EXEMPT_FROM_WILDCARDS[name] then
            found[#found + 1] = name
        end
    end
    return found
end

-- Test the optional conditions of a request header rule: the header must already exist (ifPresent), and the request's media type must
-- be in the set rule.types.
local function meets_request_conditions(r, rule)
    local get = r.get
    if rule.ifPresent and not get(header_variable(rule.key)) then
        return false
    end
    return not rule.types or rule.types[_M.media_type(get("content_type"))]
end

--- Apply more_set_input_headers: change a request header as if the client had sent that value.
function _M.set_input_header(r, rule)
    local value = value_of(r, rule)
    if not meets_request_conditions(r, rule) then
        return
    end
    for _, name in ipairs(matching_names(rule, ngx.req.get_headers, ALSO_LOOKALIKES)) do
        -- An authentication policy may pass the user's identity to the backend in a header, such as X-User. A snippet must not forge that
        -- header, so skip it. identity_setter says who sets such a header on this route.
        local is_set_by_policy = identity_setter(r.route, lower(name)) == "policy"
        if not is_set_by_policy then
            set_request_header(r, name, value)
            -- When the snippet reads a variable such as $http_x_debug, it first looks in r.snippet.values, which may hold a copy of the old
            -- value. So store the new value there too.
            r.snippet.values[header_variable(name)] = value or ""
        end
    end
end

--- Apply proxy_set_header: change a header of the request to the backend.
function _M.set_proxy_header(r, rule)
    local value = value_of(r, rule)
    if not rule.variable then
        set_request_header(r, rule.name, value)
        return
    end
    -- For some headers, nginx.conf has its own directive `proxy_set_header NAME $variable`, which would overwrite a header that we set
    -- here. rule.variable names that variable, and we set it instead. If the snippet is new, the variable may not exist until nginx has
    -- reloaded, and the rule has no effect until then.
    local variable_exists = r.get(rule.variable) -- nil if nginx does not know the variable
    if variable_exists and meets_request_conditions(r, rule) then
        ngx.var[rule.variable] = value or ""
    end
end

--- If the rule is for Strict-Transport-Security, keep nginx from adding its default value of that header as well.
local function override_default_hsts(r, rule)
    if rule.key == "strict-transport-security" then
        r:replace_hsts()
    end
end

--- Add a response header, and keep existing headers of the same name.
function _M.add_response_header(r, rule)
    local value = value_of(r, rule)
    if value then
        r.response.add(rule.name, value)
        override_default_hsts(r, rule)
    end
end

--- Apply more_set_headers or more_clear_headers: replace, append or remove a header of the response.
function _M.set_response_header(r, rule)
    -- A rule may be limited to a set of statuses and to a set of media types.
    if rule.statuses and not rule.statuses[ngx.status] then
        return
    end
    if rule.types and not rule.types[_M.media_type(ngx.header["Content-Type"])] then
        return
    end
    if rule.append then
        return _M.add_response_header(r, rule)
    end
    for _, name in ipairs(matching_names(rule, ngx.resp.get_headers)) do
        r.response.set(name, value_of(r, rule))
    end
    override_default_hsts(r, rule)
end

return _M
