--- HTTP Digest authentication (RFC 7616) with MD5 and qop=auth, the variant that htdigest files support.
--
-- The server's challenge contains a nonce. The client numbers the requests that it makes with this nonce, and calls that number the nonce
-- count (nc). To prevent replays, each count is accepted only once. So a shared dict has one entry for each nonce, and one for each used
-- count.
--
-- A client may have the right password but an unknown nonce, for example one that another gateway host has issued. That client gets a new
-- challenge with stale=true, which makes it retry without prompting its user.
local concat = table.concat
local find, gsub, lower = string.find, string.gsub, string.lower
local match, sub = string.match, string.sub

local _M = {}

local NONCE_SECONDS = 300

local function read_quoted(header, from)
    local pos = find(header, '["\\]', from)
    while pos and sub(header, pos, pos) == "\\" do
        pos = find(header, '["\\]', pos + 2)
    end
    if pos then
        return gsub(sub(header, from, pos - 1), "\\(.)", "%1"), pos + 1
    end
end

function _M.parse(header)
    local fields = {}
    if lower(sub(header, 1, #"digest ")) ~= "digest " then
        return fields
    end
    local pos = #"digest " + 1
    while pos <= #header do
        local name, from = match(header, "^[ ,]*([%w*-]+) *= *()", pos)
        if not name then
            return {}
        end
        local value
        if sub(header, from, from) == '"' then
            value, pos = read_quoted(header, from + 1)
        else
            value, pos = match(header, "^([^ ,]+)()", from)
        end
        if not value or fields[lower(name)] then
            return {}
        end
        fields[lower(name)] = value
    end
    return fields
end

function _M.new(deps)
    local ngx, get, dict, sign = deps.ngx, deps.get, deps.dict, deps.sign
    local issued = 0 -- counts this worker's nonces, to make each one unique

    --- The key includes the hostname, so a nonce is valid only where it was issued.
    local function nonce_key(nonce)
        return sign("nonce " .. get("host") .. " " .. nonce)
    end

    local function new_challenge(conf)
        issued = issued + 1
        local nonce = ngx.md5(sign(concat({ ngx.worker.pid(), ngx.now(), issued }, " ")))
        dict:set(nonce_key(nonce), true, NONCE_SECONDS)
        return 'Digest algorithm=MD5, qop="auth", realm=' .. conf.quoted_realm
            .. ', nonce="' .. nonce .. '"'
    end

    -- Verify the client's response (RFC 7616 section 3.4.1). ha1 is the stored MD5 of "user:realm:password".
    local function knows_password(params, conf, users)
        local ha1 = params.username and users[params.username .. ":" .. conf.realm]
        if not ha1 or params.qop ~= "auth" then
            return false
        end
        if not params.nonce or not params.cnonce or not params.response then
            return false
        end
        local valid_count = find(params.nc or "", "^%x%x%x%x%x%x%x%x$")
        if not valid_count or params.uri ~= get("request_uri") then
            return false
        end
        local ha2 = ngx.md5(get("request_method") .. ":" .. params.uri)
        local expected = ngx.md5(concat({ ha1, params.nonce, params.nc, params.cnonce, params.qop, ha2 }, ":"))
        return sign(expected) == sign(lower(params.response)) -- comparing keyed hashes leaks nothing through timing
    end

    return function(conf, users)
        local params = _M.parse(get("http_authorization") or "")
        if not knows_password(params, conf, users) then
            return 401, new_challenge(conf)
        end
        -- Check that the nonce is still valid. This uses dict:ttl, because dict:get would mark the nonce as recently used. A full dict
        -- evicts its least recently used entries, and must evict a nonce before the nonce's used counts. Otherwise the request with an
        -- evicted count could be replayed.
        local key = nonce_key(params.nonce)
        local seconds_left = dict:ttl(key) or 0
        if seconds_left > 0 then
            local is_first_use = dict:add(key .. params.nc, true, NONCE_SECONDS)
            if is_first_use then
                return 200, nil, params.username
            end
        end
        return 401, new_challenge(conf) .. ", stale=true"
    end
end

return _M
