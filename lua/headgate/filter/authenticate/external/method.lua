--- Lets a server decide, as auth-url does, and makes claims of the headers of its answer
-- (external.Conf).
local auth_reason = require "headgate.pdk.auth_reason"
local auth_url = require "headgate.filter.forwardauth.auth_url"
local credentials = require "headgate.pdk.credentials"
local has_dot_segments = require("headgate.pdk.target").has_dot_segments
local relayed = require("headgate.filter.forwardauth.ext_authz").relayed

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

local AMBIGUOUS = { status = 400 }

function _M.new(pdk)
    local ngx, server = ngx, auth_url.new(pdk)
    local hooks = {}

    function hooks.build(conf, _, entry)
        conf.policy = entry.policy
        auth_url.build(conf.server, conf.verified)
        for _, name in ipairs(conf.claims) do
            conf.asks_verified = conf.asks_verified or name == "email_verified"
        end
    end

    function hooks.identify(conf, r)
        r:pin_host()
        -- Such a server expects a resolved path, and may exempt all that begins with /public/.
        local result = conf.server.relays and has_dot_segments(r.get("request_uri"), r.get("uri"))
            and AMBIGUOUS or credentials.with_disclosed(r, conf.policy, server.check, conf.server)
        r.external = r.external or {}
        r.external[conf] = result
        if result.status == 200 then
            return claims_of(conf, result.copied)
        end
        return nil, result.status ~= 401
    end

    function hooks.sign_in(conf, r, failed)
        if conf.server.signIn and not failed then
            return r:redirect(conf.server.fill_sign_in(r), 302)
        end
        local result = r.external[conf]
        if result.refusal then
            result.edits = relayed(result.refusal)
            return r:respond(result.status, auth_reason(result.status), result.refusal.body or "")
        end
    end

    function hooks.refuse(conf, r)
        local result = r.external[conf]
        return math.max(result.status, 400), result.challenges -- a redirect needs its Location
    end

    function hooks.header(conf, r)
        local result = r.external and r.external[conf]
        if result and result.edits then
            r.response.edit(result.edits)
        elseif result and result.cookies and ngx.status < 400 then
            r.response.add("Set-Cookie", result.cookies)
        end
    end

    return hooks
end

return _M
