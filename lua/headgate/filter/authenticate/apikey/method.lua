--- Admits the consumers of a Secret by their API keys (apikey.Conf).
local consumers = require "headgate.filter.authenticate.apikey.consumers"
local crypto = require "headgate.pdk.crypto"

local _M = { title = "an API key" }

local NO_KEY = ""

--- The digest of the key in a request, which the Secrets of a route share.
-- @treturn string|false NO_KEY if none was sent; false if the header was sent twice
local function digest_of(conf, r)
    if r.apikey_header ~= conf.key then
        local key, count = r:header(conf.key)
        if key and conf.bearer then
            key = key:match("^[Bb][Ee][Aa][Rr][Ee][Rr] +(.+)")
        end
        r.apikey_header = conf.key
        r.apikey = count <= 1 and (key and key ~= "" and crypto.digest("sha256", key) or NO_KEY)
    end
    return r.apikey
end

local function claims_of(conf, name)
    local claims = { sub = name, iss = conf.issuer }
    if conf.claims then
        for _, pair in ipairs(conf.claims) do
            claims[pair[1]] = pair[2]
        end
    end
    return claims
end

function _M.new(pdk)
    local ngx, pages = ngx, pdk.setting(consumers.build)
    local hooks = { early = function() return true end }

    function hooks.build(conf)
        conf.key = conf.from:lower()
        conf.bearer = conf.key == "authorization"
        conf.challenge = conf.bearer and "Bearer" or 'APIKey header="' .. conf.from .. '"'
    end

    function hooks.identify(conf, r)
        local digest = digest_of(conf, r)
        if digest == NO_KEY then
            return nil
        elseif not digest then
            return nil, 401
        end
        local page = pages:get(conf.pages[digest:byte() % #conf.pages + 1], r.stamp)
        if not page then
            return nil, 503
        end
        local name = consumers.find(page, digest)
        if name then
            return claims_of(conf, name)
        end
        return nil, 401
    end

    function hooks.refuse(conf, _, status)
        return status or 401, status ~= 503 and conf.challenge or nil
    end

    --- Neither the backend nor the access log gets a key. Authorization may be meant for the
    -- backend, unless it was the key.
    function hooks.clean(conf, _, admitted)
        if admitted or not conf.bearer then
            ngx.req.clear_header(conf.key)
        end
    end

    return hooks
end

return _M
