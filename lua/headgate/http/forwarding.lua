--- Removes the headers that proxies use to describe a client, unless a trusted proxy sent them.
-- nginx.conf removes the listed names itself, except where a location has its own headers or some
-- clients are trusted. It cannot remove headers by prefix.
local ffi = require "ffi"
local matters = require("headgate.http.request_head").matters

local byte, ffi_string, sub = string.byte, ffi.string, string.sub

local _M = {}

-- Families with an open set of names. Each begins with "x-" or "ss": see may_have_prefix.
local PREFIXES = {
    "x-forwarded-", "x-auth-request-", "x-webauth-", "x-authentik-", "x-pomerium-claim-",
    "x-remote-extra-", "ssl-client-", "x-ssl-client-", "x-amzn-mtls-",
}
local SHORTEST = #"x-webauth-"
-- nginx.conf reads or replaces these.
local REPLACED = {
    ["x-forwarded-for"] = true, ["x-forwarded-host"] = true, ["x-forwarded-port"] = true,
    ["x-forwarded-proto"] = true, ["x-forwarded-scheme"] = true,
}
local X, S = byte("xs", 1, 2)
local LETTERS = 256

--- Rule out the usual headers of browsers without making a Lua string of their names.
local function may_have_prefix(key)
    return key.len > SHORTEST and (key.data[0] == X or key.data[1] == S)
end

local function has_prefix(name)
    for i = 1, #PREFIXES do
        if sub(name, 1, #PREFIXES[i]) == PREFIXES[i] then
            return not REPLACED[name]
        end
    end
    return false
end

--- The name as CGI and similar interfaces read it: they take x_real_ip and x.real.ip for x-real-ip.
local function dashed(name)
    return (name:gsub("[^%w-]", "-"))
end
_M.dashed = dashed

--- @tparam table names the listed headers in lower case
-- @treturn function function(name, spelling) reports whether backends believe a header. spelling is
--   the optional name as it was sent: a listed name such as api_key is no look-alike of itself.
function _M.reserved(names)
    local set = {
        ["x-real-ip"] = true, ["x-scheme"] = true, ["x-request-id"] = true,
        ["x-original-forwarded-for"] = true, ["x-original-forwarded-host"] = true,
        ["content-length"] = true, ["transfer-encoding"] = true,
    }
    local listed = {}
    for _, name in ipairs(names) do
        set[dashed(name)] = true
        listed[name] = true
    end
    return function(name, spelling)
        return not listed[spelling] and (set[name] or REPLACED[name] or has_prefix(name))
    end
end

--- Remove other spellings of reserved headers, such as X_Real_IP.
-- @tparam table req ngx.req
-- @tparam function reserved see reserved()
function _M.clear_lookalikes(req, reserved)
    for name in pairs((req.get_headers(0))) do
        local usual = dashed(name)
        if usual ~= name and reserved(usual, name) then
            req.clear_header(name)
        end
    end
end

--- Keep the first value of a header that is not empty.
local function remember(r, name, value)
    if value.len > 0 then
        r.removed = r.removed or {}
        r.removed[name] = r.removed[name] or ffi_string(value.data, value.len)
    end
end

--- @tparam table o names: the listed headers in lower case; get: reads variables of
--   nginx; clear: ngx.req.clear_header; list: see header_list.lua; trusts: some proxy is trusted
-- @treturn function function(prefixes_only, r) for the current request. prefixes_only: nobody is
--   trusted, and nginx.conf removes the listed names. r, if given, gets the values in r.removed,
--   by name in lower case. It gives true only if the request is usual: see request_head.lua
function _M.new(o)
    local get, clear, list = o.get, o.clear, o.list
    -- A shape is the length and first letter of a name. It rules out most others without a string.
    local listed, shapes = {}, {}
    for _, name in ipairs(o.names) do
        listed[name], shapes[#name * LETTERS + byte(name)] = true, true
    end

    return function(prefixes_only, r)
        if o.trusts and not prefixes_only and get("headgate_trusted") == "1" then
            return false
        end
        local headers, n = list()
        local usual = true
        for i = 0, n - 1 do
            local key = headers[i].key
            usual = usual and not matters(key)
            local suspect = may_have_prefix(key)
            if suspect or not prefixes_only and shapes[key.len * LETTERS + key.data[0]] then
                local name = ffi_string(key.data, key.len)
                if listed[name] or suspect and has_prefix(name) then
                    if r then
                        remember(r, name, headers[i].value)
                    end
                    clear(name)
                end
            end
        end
        return usual
    end
end

return _M
