--- Removes headers such as X-Forwarded-User, with which proxies describe a client, unless a trusted proxy sent them.
-- Backends trust these headers, so clients must not be able to forge them.
--
-- A header is removed if it is in the configured list of names, or starts with one of PREFIXES. nginx.conf removes the listed names
-- by itself, unless a location sets its own headers or there are trusted proxies. It cannot remove headers by prefix.
local ffi = require "ffi"
local needs_special_handling = require("headgate.http.request_head").needs_special_handling

local byte, ffi_string, sub = string.byte, ffi.string, string.sub

local _M = {}

-- Every prefix must begin with "x-" or "ss", because may_have_prefix relies on that.
local PREFIXES = {
    "x-forwarded-", "x-auth-request-", "x-webauth-", "x-authentik-", "x-pomerium-claim-",
    "x-remote-extra-", "ssl-client-", "x-ssl-client-", "x-amzn-mtls-",
}
local SHORTEST_PREFIX = #"x-webauth-"
-- These headers match a prefix but are kept, because nginx.conf reads or overwrites them.
local HANDLED_BY_NGINX = {
    ["x-forwarded-for"] = true, ["x-forwarded-host"] = true, ["x-forwarded-port"] = true,
    ["x-forwarded-proto"] = true, ["x-forwarded-scheme"] = true,
}
local LETTER_X, LETTER_S = byte("x"), byte("s")
local BYTE_VALUES = 256

--- Rule out the usual headers of browsers without making a Lua string of their names. `key` is a lower-case header name
-- as a C pointer (data) and a length (len). Test for the "x" of "x-" or the second "s" of "ssl-".
local function may_have_prefix(key)
    if key.len <= SHORTEST_PREFIX then
        return false
    end
    return key.data[0] == LETTER_X or key.data[1] == LETTER_S
end

local function is_removed_by_prefix(name)
    for i = 1, #PREFIXES do
        if sub(name, 1, #PREFIXES[i]) == PREFIXES[i] then
            return not HANDLED_BY_NGINX[name]
        end
    end
    return false
end

--- Normalize a header name as CGI and similar interfaces do: they treat x_real_ip and x.real.ip as x-real-ip.
local function normalize_name(name)
    return (name:gsub("[^%w-]", "-"))
end
_M.dashed = normalize_name

--- Build a predicate for reserved headers, which are the headers that backends trust.
-- @tparam table names the configured header names, in lower case
-- @treturn function is_reserved(name, spelling) takes the normalized name and, optionally, the name as the client sent it.
--   For example, is_reserved("x-real-ip", "x_real_ip") is true. The result is false if that exact spelling is configured: with
--   names = { "api_key" }, the header api_key is the real one, and must not be removed as a look-alike of api-key.
function _M.reserved(names)
    local reserved_names = {
        ["x-real-ip"] = true, ["x-scheme"] = true, ["x-request-id"] = true,
        ["x-original-forwarded-for"] = true, ["x-original-forwarded-host"] = true,
        ["content-length"] = true, ["transfer-encoding"] = true,
    }
    local listed = {}
    for _, name in ipairs(names) do
        reserved_names[normalize_name(name)] = true
        listed[name] = true
    end
    return function(name, spelling)
        if listed[spelling] then
            return false
        end
        return reserved_names[name] or HANDLED_BY_NGINX[name] or is_removed_by_prefix(name)
    end
end

--- Remove other spellings of reserved headers, such as X_Real_IP.
-- @tparam table req ngx.req
-- @tparam function is_reserved a result of _M.reserved
function _M.clear_lookalikes(req, is_reserved)
    for name in pairs((req.get_headers(0))) do -- 0 means no limit on the number of headers
        local normalized = normalize_name(name)
        if normalized ~= name and is_reserved(normalized, name) then
            req.clear_header(name)
        end
    end
end

--- Save the first non-empty value of a removed header in r.removed.
local function save_removed_value(r, name, value)
    if value.len > 0 then
        r.removed = r.removed or {}
        r.removed[name] = r.removed[name] or ffi_string(value.data, value.len)
    end
end

--- Create the function that removes forged headers from the current request.
-- @tparam table deps
--   names   the configured header names, in lower case
--   get     reads an nginx variable
--   clear   ngx.req.clear_header
--   list    returns the request headers as a C array, and their number; see header_list.lua
--   trusts  true if any trusted proxy is configured
-- @treturn function remove(prefixes_only, r). Set prefixes_only if no proxy is trusted and nginx.conf removes the listed names.
--   If the request object r is given, r.removed receives the removed values by lower-case name. Because remove visits every
--   header anyway, it also looks for the "special" headers Upgrade, X-Request-ID, X-Forwarded-For and X-Forwarded-Host. It returns
--   true if the request certainly has none of them, so that nginx need not search for their values.
function _M.new(deps)
    local get_variable, clear_header, list_headers = deps.get, deps.clear, deps.list
    -- A fingerprint combines the length and the first letter of a name. It rules out most headers without creating a Lua string.
    local listed, fingerprints = {}, {}
    for _, name in ipairs(deps.names) do
        listed[name] = true
        fingerprints[#name * BYTE_VALUES + byte(name)] = true
    end

    return function(prefixes_only, r)
        -- Keep all headers if the request comes from a trusted proxy.
        if deps.trusts and not prefixes_only and get_variable("headgate_trusted") == "1" then
            return false
        end
        local headers, n = list_headers()
        local no_special_headers = true
        for i = 0, n - 1 do
            local key = headers[i].key
            no_special_headers = no_special_headers and not needs_special_handling(key)
            local maybe_prefixed = may_have_prefix(key)
            -- Create a Lua string only if a cheap test says that the name may have a prefix, or may be listed.
            local needs_string = maybe_prefixed
            if not maybe_prefixed and not prefixes_only then
                needs_string = fingerprints[key.len * BYTE_VALUES + key.data[0]]
            end
            if needs_string then
                local name = ffi_string(key.data, key.len)
                if listed[name] or (maybe_prefixed and is_removed_by_prefix(name)) then
                    if r then
                        save_removed_value(r, name, headers[i].value)
                    end
                    clear_header(name)
                end
            end
        end
        return no_special_headers
    end
end

return _M
