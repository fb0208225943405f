--- Applies the header directives of nginx configuration snippets, such as proxy_set_header and more_set_headers. Each directive is a `rule`
-- (model.HeaderRule in Go): rule.name is the header, rule.key is its name in lower case, and rule.value(r) computes the value for the
-- request `r`.
local normalize_to_dashes = require("headgate.pdk.headers").dashed
local identity_setter = require("headgate.pdk.credentials").identity_setter
local set_request_header = require("headgate.pdk.headers").set
local text = require "headgate.pdk.text"

local percent_encode = text.encode
local header_variable = text.header_variable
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

function _M.media_type(content_type)
    return lower(match(tostring(content_type), "^[^; ]*"))
end

function _M.for_each_rule(r, scope, list_name, apply)
    if scope then
        _M.for_each_rule(r, scope.outer, list_name, apply)
        for _, rule in ipairs(scope[list_name] or EMPTY) do
            apply(r, rule)
        end
    end
end

--- A name such as "X-Debug-*" matches all present headers with that prefix. With also_lookalikes, it also matches spellings such as
-- X_Debug_A, which CGI backends cannot tell from X-Debug-A.
local function matching_names(rule, get_headers, also_lookalikes)
    if sub(rule.key, -1) ~= "*" then
        return { rule.name }
    end
    local prefix = sub(rule.key, 1, -2)
    local found = {}
    for name in pairs((get_headers(0))) do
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
        -- header, so skip it.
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
    local variable_exists = r.get(rule.variable)
    if variable_exists and meets_request_conditions(r, rule) then
        ngx.var[rule.variable] = value or ""
    end
end

function _M.add_response_header(r, rule)
    local value = value_of(r, rule)
    if value then
        r.response.add(rule.name, value)
    end
end

--- Apply more_set_headers or more_clear_headers: replace, append or remove a header of the response.
function _M.set_response_header(r, rule)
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
end

return _M
