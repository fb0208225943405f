--- The external authentication method (external.Conf in Go). Like the auth-url annotation, it asks an authentication server about each
-- request, and it turns the server's response headers into identity claims.
local auth_reason = require "headgate.pdk.auth_reason"
local auth_url = require "headgate.filter.forwardauth.auth_url"
local credentials = require "headgate.pdk.credentials"
local has_dot_segments = require("headgate.pdk.target").has_dot_segments
local private_response = require "headgate.pdk.private_response"
local rejection_header_edits = require("headgate.filter.forwardauth.ext_authz").rejection_header_edits

local _M = { title = "a credential for the authentication server" }

local function split_commas(text)
    local list = {}
    for element in text:gmatch("[^,]+") do
        -- The second pattern handles an element of one character.
        local trimmed = element:match("%S.*%S") or element:match("%S")
        if trimmed then
            list[#list + 1] = trimmed
        end
    end
    return list
end

local function claims_of(conf, header_values)
    local claims = { iss = conf.issuer }
    for i, name in ipairs(conf.claims) do
        local value = header_values[i]
        if value ~= "" then
            claims[name] = name == "groups" and split_commas(value) or value
        end
    end
    -- An email address counts as verified, unless the policy reads email_verified from a header of its own.
    if claims.email and not conf.reads_email_verified then
        claims.email_verified = true
    end
    return claims
end

local AMBIGUOUS_PATH = { status = 400 }

function _M.new(pdk)
    local ngx = ngx
    local auth_client = auth_url.new(pdk)
    local hooks = {}

    function hooks.build(conf, _, policy_conf)
        conf.policy = policy_conf.policy
        -- conf.verified tells nginx how to connect to a server whose TLS certificate must be verified. It is nil for other servers.
        auth_url.build(conf.server, conf.verified)
        for _, name in ipairs(conf.claims) do
            conf.reads_email_verified = conf.reads_email_verified or name == "email_verified"
        end
    end

    -- The second result, has_failed, is false for a 401, which only means that the client has not signed in yet.
    function hooks.identify(conf, r)
        -- The server may choose its rules by X-Forwarded-Host. pin_host keeps a client from putting another host of this gateway there.
        r:pin_host()
        -- A policy can "relay" rejections, which means that the client gets the server's own response. A server that is used in that way
        -- assumes that the gateway has normalized the path. It might allow /public/../admin because of the prefix /public. So reject a
        -- path with dot segments without asking the server.
        local relays_rejections = conf.server.relays
        local result
        if relays_rejections and has_dot_segments(r.get("request_uri"), r.get("uri")) then
            result = AMBIGUOUS_PATH
        else
            -- The gateway has removed credential headers, such as an API key, from the request. This policy's server is allowed to see some
            -- of them. with_disclosed restores those while it calls auth_client.check(conf.server, r), which asks the server.
            result = credentials.with_disclosed(r, conf.policy, auth_client.check, conf.server)
        end
        -- Save the result for the other hooks. It is keyed by conf, because a route can have several external methods.
        r.external = r.external or {}
        r.external[conf] = result
        if result.status == 200 then
            local header_values = result.copied
            return claims_of(conf, header_values)
        end
        local has_failed = result.status ~= 401
        return nil, has_failed
    end

    function hooks.sign_in(conf, r, has_failed)
        if conf.server.signIn and not has_failed then
            return r:redirect(conf.server.fill_sign_in(r), 302)
        end
        local result = r.external[conf]
        local rejection = result.refusal -- the server's whole response; set only if it must be relayed
        if rejection then
            result.header_edits = rejection_header_edits(rejection)
            local logged_reason = auth_reason(result.status)
            return r:respond(result.status, logged_reason, rejection.body or "")
        end
    end

    function hooks.refuse(conf, r)
        local result = r.external[conf]
        -- This hook cannot set a Location header, so a redirect from the server (3xx) becomes a 400.
        return math.max(result.status, 400), result.challenges
    end

    function hooks.header(conf, r)
        local result = r.external and r.external[conf]
        if not result then
            return
        end
        -- The server may have spent the old cookie's refresh token, so the new cookie must arrive with any status. A 401 renews nothing,
        -- and a cookie that it deletes may be the one that a parallel request has just renewed.
        local passes_cookies = result.cookies and (result.header_edits or result.status ~= 401 or ngx.status < 400)
        if result.header_edits then
            r.response.edit(result.header_edits)
        elseif passes_cookies then
            r.response.add("Set-Cookie", result.cookies)
        end
        if passes_cookies then
            private_response.mark(r)
        end
    end

    return hooks
end

return _M
