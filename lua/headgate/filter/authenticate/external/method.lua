--- Lets a server decide, as auth-url does, and makes claims of the headers of its answer
-- (external.Conf).
local auth_url = require "headgate.filter.forwardauth.auth_url"

local _M = { title = "the consent of an authentication server" }

local function split(text)
    local list = {}
    for element in text:gmatch("[^,]+") do
        list[#list + 1] = element:match("%S.*%S") or element:match("%S")
    end
    return list
end

--- @tparam table values of the headers, in the order of conf.claims
local function claims_of(conf, values)
    local claims = { iss = conf.issuer }
    for i, name in ipairs(conf.claims) do
        if values[i] ~= "" then
            claims[name] = name == "groups" and split(values[i]) or values[i]
        end
    end
    if not conf.asks_verified then
        claims.email_verified = claims.email and true
    end
    return claims
end

function _M.new(pdk)
    local ngx, server = ngx, auth_url.new(pdk)
    local hooks = {}

    function hooks.build(conf)
        auth_url.build(conf.server, conf.verified)
        for _, name in ipairs(conf.claims) do
            conf.asks_verified = conf.asks_verified or name == "email_verified"
        end
    end

    function hooks.identify(conf, r)
        r:pin_host()
        local result = server.check(conf.server, r)
        r.external = r.external or {}
        r.external[conf] = result
        if result.status == 200 then
            return claims_of(conf, result.copied)
        end
        return nil, result.status ~= 401
    end

    function hooks.sign_in(conf, r, failed)
        return conf.server.signIn and not failed and r:redirect(conf.server.fill_sign_in(r), 302)
    end

    function hooks.refuse(conf, r)
        return r.external[conf].status, r.external[conf].challenges
    end

    function hooks.header(conf, r)
        local result = r.external and r.external[conf]
        if result and result.cookies and ngx.status < 400 then
            r.response.add("Set-Cookie", result.cookies)
        end
    end

    return hooks
end

return _M
