--- Fills a text with values of the request (model.Template).
local withheld = require("headgate.pdk.credentials").withheld

local concat, gmatch, huge = table.concat, string.gmatch, math.huge

local _M = {}

local function scheme(r) return r:scheme() end
local function authority(r) return r:authority() end

local function variable(name)
    return function(r)
        local value = r.get(name)
        return value
    end
end

-- Those that nginx has under another name.
local RENAMED = {
    req_id = "headgate_request_id", request_id = "headgate_request_id", server_name = "host",
}
-- Those that nginx lacks, or has with another meaning than in ingress-nginx.
local OWN = {
    scheme = scheme, pass_access_scheme = scheme,
    http_host = authority, best_http_host = authority,
    escaped_request_uri = function(r)
        local value = r.phase.ngx.escape_uri(r.get("request_uri"))
        return value
    end,
}

--- A policy withholds the password, but the name of the user is no secret.
function OWN.remote_user(r)
    local encoded = (withheld(r, "authorization") or ""):match("^[Bb][Aa][Ss][Ii][Cc] +(%S+)")
    local user = encoded and (r.phase.ngx.decode_base64(encoded) or ""):match("^([^:]*):")
    return user or r.get("remote_user")
end

for name, at in pairs({ namespace = 2, ingress_name = 3, service_name = 4, service_port = 5 }) do
    OWN[name] = function(r) return r.route.made_by[at] end
end

-- The handshake may have been for another host, with other authorities. Its certificate counts
-- only where the route has checked it (filter/clientcertificate/handler.lua).
for _, part in ipairs({ "fingerprint", "i_dn", "s_dn", "serial", "verify" }) do
    local read, without = variable("ssl_client_" .. part), part == "verify" and "NONE" or ""
    OWN["ssl_client_" .. part] = function(r) return r.client_certificate and read(r) or without end
end

--- @treturn function function(r) gives the value of one variable, or nil
function _M.reader(name)
    return OWN[name] or variable(RENAMED[name] or name)
end

--- @treturn function gives each literal text and the name of the variable behind it, at last ""
local function parts_of(text)
    return gmatch(text .. "${}", "([^$]*)%${([%w_]*)}")
end

local function variable_writer(name, escape)
    if OWN[name] or escape then
        local read = _M.reader(name)
        return function(out, r)
            local value = read(r) or ""
            out:put(escape and escape(value, name) or value)
        end
    end
    name = RENAMED[name] or name
    return function(out, r) r.append(out, name, huge) end
end

--- Like compile, but the text goes into a string.buffer, and nginx's variables do not become Lua
-- strings. Use it where values may be long: see upstream/call_head.lua.
-- @tparam table|nil verbatim the set of variables that escape is not applied to
-- @treturn function function(buffer, r)
function _M.writer(text, escape, verbatim)
    local writers = {}
    for literal, name in parts_of(text) do
        if literal ~= "" then
            writers[#writers + 1] = function(out) out:put(literal) end
        end
        if name ~= "" then
            local escaped = not (verbatim and verbatim[name])
            writers[#writers + 1] = variable_writer(name, escaped and escape)
        end
    end
    return #writers == 1 and writers[1] or function(out, r)
        for i = 1, #writers do
            writers[i](out, r)
        end
    end
end

--- @tparam string text
-- @tparam table|nil more further variables: function(r) by name
-- @tparam function|nil escape function(value, name) is applied to the value of each variable
-- @treturn function function(r) gives the text for a request
function _M.compile(text, more, escape)
    local parts, names, readers = {}, {}, {}
    for literal, name in parts_of(text) do
        parts[#parts + 1] = literal
        if name ~= "" then
            parts[#parts + 1], names[#names + 1] = "", name
            readers[#names] = more and more[name] or _M.reader(name)
        end
    end
    if #readers == 0 then
        return function() return text end
    end
    -- Nothing in here yields, so all requests can use the same table.
    return function(r)
        for i = 1, #readers do
            local value = readers[i](r) or ""
            parts[2 * i] = escape and escape(value, names[i]) or value
        end
        local filled = concat(parts)
        return filled
    end
end

return _M
