--- Digest authentication (RFC 7616) with MD5 and qop=auth, which is what htdigest files allow.
-- Each count of a nonce is accepted once. A client with the right password and an unknown nonce,
-- such as one of another edge host, gets stale=true and tries again without asking its user.
local concat = table.concat
local find, gsub, lower = string.find, string.gsub, string.lower
local match, sub = string.match, string.sub

local _M = {}

local NONCE_SECONDS = 300

--- Read a quoted string from behind its first quote.
local function quoted(header, from)
    local at = find(header, '["\\]', from)
    while at and sub(header, at, at) == "\\" do
        at = find(header, '["\\]', at + 2)
    end
    if at then
        return gsub(sub(header, from, at - 1), "\\(.)", "%1"), at + 1
    end
end

--- Read the parameters of an Authorization header.
-- @treturn table by name in lower case; empty if the header is invalid
function _M.parse(header)
    local fields, at = {}, 8
    while lower(sub(header, 1, 7)) == "digest " and at <= #header do
        local name, from = match(header, "^[ ,]*([%w*-]+) *= *()", at)
        if not name then
            return {}
        end
        local value
        if sub(header, from, from) == '"' then
            value, at = quoted(header, from + 1)
        else
            value, at = match(header, "^([^ ,]+)()", from)
        end
        if not value or fields[lower(name)] then
            return {}
        end
        fields[lower(name)] = value
    end
    return fields
end

--- @tparam table o ngx; get: reads variables of nginx; dict: shared; sign: function(text) gives a
--   keyed hash
-- @treturn function function(rule, users) gives 200, or 401 and a challenge
function _M.new(o)
    local ngx, get, dict, sign = o.ngx, o.get, o.dict, o.sign
    local issued = 0

    --- A nonce is valid for the host that issued it.
    local function key_of(nonce)
        return sign("nonce " .. get("host") .. " " .. nonce)
    end

    local function challenge(rule)
        issued = issued + 1
        local nonce = ngx.md5(sign(concat({ ngx.worker.pid(), ngx.now(), issued }, " ")))
        dict:set(key_of(nonce), true, NONCE_SECONDS)
        return 'Digest algorithm=MD5, qop="auth", realm=' .. rule.quoted_realm
            .. ', nonce="' .. nonce .. '"'
    end

    local function knows_password(f, rule, users)
        local secret = f.username and users[f.username .. ":" .. rule.realm]
        if not (secret and f.nonce and f.cnonce and f.response and f.qop == "auth"
            and find(f.nc or "", "^%x%x%x%x%x%x%x%x$") and f.uri == get("request_uri")) then
            return false
        end
        local request = ngx.md5(get("request_method") .. ":" .. f.uri)
        local want = ngx.md5(concat({ secret, f.nonce, f.nc, f.cnonce, f.qop, request }, ":"))
        return sign(want) == sign(lower(f.response))
    end

    return function(rule, users)
        local f = _M.parse(get("http_authorization") or "")
        if not knows_password(f, rule, users) then
            return 401, challenge(rule)
        end
        -- Unlike get, ttl does not mark a key as used. A full dict therefore drops a nonce before
        -- its used counts, and none of them can be replayed.
        local key = key_of(f.nonce)
        if (dict:ttl(key) or 0) > 0 and dict:add(key .. f.nc, true, NONCE_SECONDS) then
            return 200
        end
        return 401, challenge(rule) .. ", stale=true"
    end
end

return _M
