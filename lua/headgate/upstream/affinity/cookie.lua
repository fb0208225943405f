--- The cookie of a sticky session: its value is read from requests, and Set-Cookie (RFC 6265
-- section 4.1) is written. Values of clients are compared and hashed, never sent back.
--
-- A value of ingress-nginx is "<key>|<hash of its name for the upstream>". Those are always read,
-- and a compatible cookie is also written so.
local in_place = require("headgate.ffi.span").of

local concat, tonumber = table.concat, tonumber
local find, match, sub = string.find, string.match, string.sub

local _M = {}
local mt = { __index = _M }

local NAME = "INGRESSCOOKIE"
-- Ours have 16 bytes, those of ingress-nginx some 60.
local MAX_VALUE_BYTES = 128
local MARK_END = 9
local MAX_AGENT_BYTES, MAX_VERSION_BYTES = 512, 64

--- @tparam table cookie as pushed: name, path, domain, expires, maxAge (seconds), sameSite,
--   conditionalNone, secure, mark, port
-- @tparam table o get: see variable.lua; ngx: with var, time, http_time and md5; id: of the
--   upstream; compatible: write values that ingress-nginx understands
-- @treturn table with compatible, backend(), read(), send(value)
function _M.new(cookie, o)
    local name = cookie.name or NAME
    return setmetatable({
        cookie = cookie, name = name, variable = "cookie_" .. name, get = o.get, ngx = o.ngx,
        id = o.id, compatible = o.compatible,
    }, mt)
end

--- ingress-nginx's name for the upstream: "namespace-service-port".
function _M:backend()
    local namespace, service, port = match(self.id, "^([^/]*)/([^/]*)/([^#]*)")
    return concat({ namespace, service, self.cookie.port or port }, "-")
end

--- How the values of ingress-nginx end for this upstream.
local function ending(self)
    if not self.ending then
        local md5, backend = self.ngx.md5, self:backend()
        self.ending = "|" .. md5(md5(backend) .. backend)
    end
    return self.ending
end

--- Is a value one of ingress-nginx for this upstream?
-- @tparam table upstream of balancer.builder(), with or without a cookie
function _M.is_for(upstream, value)
    local self = upstream.affinity and upstream.affinity.jar
    local bar = self and value:find("|", 1, true)
    return bar and value:sub(bar) == ending(self)
end

--- A canary shares the cookie with its main upstream. Its values begin with "~" and its mark.
-- @treturn string|nil the mark of a value
function _M.mark_of(value)
    return value:sub(1, 1) == "~" and value:sub(2, MARK_END) or nil
end

--- The value that the client sent; of several the first, as nginx has it.
-- @return text (span.lua); nil when there is none, or one that is too long or of another upstream
-- @treturn boolean|nil true if it is the key in a value of ingress-nginx
function _M:read()
    local value = self.get(self.variable, in_place)
    if value and #value > 0 and #value <= MAX_VALUE_BYTES then
        local mark, bar = self.cookie.mark, value:find("|", 1, true)
        if bar then
            return value:sub(1, bar - 1), true
        end
        if _M.mark_of(value) == mark then
            return mark and value:sub(MARK_END + 1) or value
        end
    end
end

--- Chromium's list of clients that refuse a cookie with SameSite=None, or take it for Strict:
-- https://www.chromium.org/updates/same-site/incompatible-clients. Plain finds only, and in the
-- beginning of the header: the client chose it.
local function misreads_none(agent)
    agent = (agent or ""):sub(1, MAX_AGENT_BYTES)
    local function has(text)
        return agent:find(text, 1, true) ~= nil
    end
    local function version(product, pattern)
        local _, last = agent:find(product, 1, true)
        return match(last and agent:sub(last + 1, last + MAX_VERSION_BYTES) or "", pattern)
    end
    local chrome = tonumber(version("Chrome/", "^%d+") or version("Chromium/", "^%d+"))
    if chrome and chrome >= 51 and chrome <= 66 then
        return true
    end
    if has("CPU iPhone OS 12_") or has("CPU OS 12_") then
        return true
    end
    if has("Mac OS X 10_14") and not chrome and has("AppleWebKit/") then
        return true
    end
    local major, minor, build = version("UCBrowser/", "^(%d+)%.(%d+)%.(%d+)")
    if major then
        return tonumber(major) * 1000000 + tonumber(minor) * 1000 + tonumber(build) < 12013002
    end
    return false
end

--- A path as it may stand in the header: ";" and control characters would end the attribute.
local function path_of(self)
    local path = self.cookie.path or self.get("headgate_cookie_path")
    if not path or sub(path, 1, 1) ~= "/" or find(path, "[%c;\127-\255]") then
        return "/"
    end
    return path
end

local function secure(self)
    if self.cookie.secure ~= nil then
        return self.cookie.secure
    end
    return (self.get("headgate_scheme") or self.get("scheme")) == "https"
end

--- Set the cookie with the answer to this request.
-- @tparam string value of cookie-octets
function _M:send(value)
    local cookie, ngx = self.cookie, self.ngx
    local t, n = { self.name }, 1
    local function add(name, attribute)
        t[n + 1], t[n + 2], n = name, attribute, n + 2
    end
    if self.compatible then
        add("=", value .. ending(self))
    else
        add(cookie.mark and "=~" .. cookie.mark or "=", value)
    end
    if cookie.expires then
        add("; Expires=", ngx.http_time(ngx.time() + cookie.expires))
    end
    if cookie.maxAge then
        add("; Max-Age=", cookie.maxAge)
    end
    if cookie.domain then
        add("; Domain=", cookie.domain)
    end
    add("; Path=", path_of(self))
    add(secure(self) and "; Secure" or "", "; HttpOnly")
    local same_site = cookie.sameSite
    if same_site and not (same_site == "None" and cookie.conditionalNone
        and misreads_none(self.get("http_user_agent", in_place))) then
        add("; SameSite=", same_site)
    end
    ngx.var.headgate_cookie = concat(t, "", 1, n)
end

return _M
