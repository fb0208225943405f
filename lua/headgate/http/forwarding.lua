--- Removes headers such as X-Forwarded-User, with which proxies describe a client, unless a trusted proxy sent them.
-- Backends trust these headers, so clients must not be able to forge them.
--
-- This module removes three kinds of headers:
--   1. Headers whose name is in a configured list ("listed" headers). Usually nginx.conf removes these. Lua must do it in two cases:
--      a trusted proxy is configured, or the request's nginx location sets its own headers.
--   2. Headers that start with one of PREFIXES. nginx.conf cannot match a prefix, so these always need Lua.
--   3. Look-alikes, such as X_Real_IP, which a CGI backend cannot tell from X-Real-IP.
local ffi = require "ffi"

local byte, ffi_string, sub = string.byte, ffi.string, string.sub

local _M = {}

-- Each prefix must have "x" as its first letter, or "s" as its second letter. The quick test in may_have_prefix, below, relies on that.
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
local LETTER_X, LETTER_S, LETTER_U = byte("x"), byte("s"), byte("u")
local BYTE_VALUES = 256

--- This cheap test rules out the usual headers of browsers without creating a Lua string.
local function may_have_prefix(c_name)
    if c_name.len <= SHORTEST_PREFIX then
        return false
    end
    -- The first test covers "x-...". The second covers "ssl-..." by its second letter, because its first letter would also match the common
    -- headers "sec-fetch-*".
    return c_name.data[0] == LETTER_X or c_name.data[1] == LETTER_S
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

--- Reserved headers are those that backends trust: a few fixed names, the configured names, and the names that start with one of PREFIXES.
function _M.reserved(names)
    local reserved_names = {
        ["x-real-ip"] = true, ["x-scheme"] = true, ["x-request-id"] = true,
        ["x-original-forwarded-for"] = true, ["x-original-forwarded-host"] = true,
        ["content-length"] = true, ["transfer-encoding"] = true,
    }
    local is_exact_configured_name = {}
    for _, name in ipairs(names) do
        reserved_names[normalize_name(name)] = true
        is_exact_configured_name[name] = true
    end
    return function(normalized_name, sent_name)
        -- A configured name may itself contain "_", such as "api_key". A header with exactly that spelling is the real header, and no
        -- look-alike. Return false, so that clear_lookalikes keeps it.
        if is_exact_configured_name[sent_name] then
            return false
        end
        return reserved_names[normalized_name] or HANDLED_BY_NGINX[normalized_name] or is_removed_by_prefix(normalized_name)
    end
end

function _M.clear_lookalikes(req, is_reserved)
    for name in pairs((req.get_headers(0))) do
        local normalized = normalize_name(name)
        if normalized ~= name and is_reserved(normalized, name) then
            req.clear_header(name)
        end
    end
end

--- Save the first non-empty value of a removed header in r.removed, so that a deny rule can still match on it.
local function save_removed_value(r, name, value)
    if value.len > 0 then
        r.removed = r.removed or {}
        r.removed[name] = r.removed[name] or ffi_string(value.data, value.len)
    end
end

--- @treturn function remove(prefixes_only, r)
--   prefixes_only  true to skip the configured names, because nginx.conf removes them; never true if a trusted proxy is configured
--   r              the request object that receives the removed values, or nil
--
-- remove() visits every header anyway, so it returns true if the request certainly has no Upgrade header. That saves the caller a search.
function _M.new(deps)
    local get_variable, clear_header, list_headers = deps.get, deps.clear, deps.list
    -- A fingerprint combines the length and the first letter of a name. It rules out most headers without creating a Lua string.
    local is_listed, listed_fingerprints = {}, {}
    for _, name in ipairs(deps.names) do
        is_listed[name] = true
        listed_fingerprints[#name * BYTE_VALUES + byte(name)] = true
    end

    return function(prefixes_only, r)
        if deps.trusts and not prefixes_only and get_variable("headgate_trusted") == "1" then
            return false -- no header was visited, so the request may have an Upgrade header
        end
        local headers, n = list_headers()
        local lacks_upgrade = true
        for i = 0, n - 1 do
            local c_name = headers[i].key
            lacks_upgrade = lacks_upgrade and not (c_name.len == #"upgrade" and c_name.data[0] == LETTER_U)
            local maybe_prefixed = may_have_prefix(c_name)
            local maybe_forged = maybe_prefixed
            if not maybe_prefixed and not prefixes_only then
                local fingerprint = c_name.len * BYTE_VALUES + c_name.data[0]
                maybe_forged = listed_fingerprints[fingerprint]
            end
            if maybe_forged then
                local name = ffi_string(c_name.data, c_name.len)
                if is_listed[name] or (maybe_prefixed and is_removed_by_prefix(name)) then
                    if r then
                        save_removed_value(r, name, headers[i].value)
                    end
                    clear_header(name)
                end
            end
        end
        return lacks_upgrade
    end
end

return _M
