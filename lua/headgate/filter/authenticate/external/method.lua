--- The external authentication method (external.Conf in Go). Like the auth-url annotation, it asks an authentication server about each
-- request, and it turns the server's response headers into identity claims. A claim is a fact about the user, such as the email address.
--
-- The authentication filter calls the hooks with `conf`, the settings of this method in one EdgePolicy, and the request object `r`.
-- It calls identify first. If no method admits the request, sign_in may respond, and otherwise refuse provides the error status.
--
-- A `result` describes the server's response:
--   status      200 if the request is allowed
--   copied      the values of the response headers that become claims
--   challenges  its WWW-Authenticate headers
--   cookies     its Set-Cookie headers
--   refusal     the whole response, if it is a rejection that must be passed on to the client
local auth_reason = require "headgate.pdk.auth_reason"
local auth_url = require "headgate.filter.forwardauth.auth_url"
local credentials = require "headgate.pdk.credentials"
local has_dot_segments = require("headgate.pdk.target").has_dot_segments
local relayed_headers = require("headgate.filter.forwardauth.ext_authz").relayed

local _M = { title = "the consent of an authentication server" }

local function split_commas(text)
    local list = {}
    for element in text:gmatch("[^,]+") do
        -- Trim whitespace. The second pattern handles an element of one character.
        local trimmed = element:match("%S.*%S") or element:match("%S")
        if trimmed then
            list[#list + 1] = trimmed
        end
    end
    return list
end

--- Build the claims. An email address counts as verified, unless the policy reads email_verified from the server.
-- @tparam table values the values of the response headers, in the order of conf.claims
local function claims_of(conf, values)
    local claims = { iss = conf.issuer }
    for i, name in ipairs(conf.claims) do
        if values[i] ~= "" then
            claims[name] = name == "groups" and split_commas(values[i]) or values[i]
        end
    end
    if not conf.reads_email_verified then
        claims.email_verified = claims.email and true -- stays nil without an email address
    end
    return claims
end

-- The result for a path with dot segments, about which the server is not asked.
local AMBIGUOUS_PATH = { status = 400 }

function _M.new(pdk)
    local ngx = ngx
    local server = auth_url.new(pdk)
    local hooks = {}

    -- Prepare conf when the route is built. entry.policy is the name of the EdgePolicy, such as "shop/login".
    function hooks.build(conf, _, entry)
        conf.policy = entry.policy
        -- conf.verified describes the verified TLS connection to an https server, or is nil.
        auth_url.build(conf.server, conf.verified)
        for _, name in ipairs(conf.claims) do
            conf.reads_email_verified = conf.reads_email_verified or name == "email_verified"
        end
    end

    -- Ask the server, and save the result in r.external for the other hooks. Return the claims; or nil and whether the check failed. A
    -- 401 is no failure: it means that the client has not signed in.
    function hooks.identify(conf, r)
        -- Keep X-Forwarded-Host from naming another host of this gateway, whose access rules may differ.
        r:pin_host()
        -- `relays` means that the server's rejections are passed on to the client. Such a server expects a normalized path, and might
        -- allow /public/../admin by its prefix. So reject paths with dot segments.
        local result
        if conf.server.relays and has_dot_segments(r.get("request_uri"), r.get("uri")) then
            result = AMBIGUOUS_PATH
        else
            -- Call server.check. During the call, with_disclosed restores the hidden credential headers that this server may see.
            result = credentials.with_disclosed(r, conf.policy, server.check, conf.server)
        end
        r.external = r.external or {}
        r.external[conf] = result
        if result.status == 200 then
            return claims_of(conf, result.copied)
        end
        return nil, result.status ~= 401
    end

    -- Redirect the client to the sign-in page, or pass on the server's rejection. `failed` is the second result of identify.
    function hooks.sign_in(conf, r, failed)
        if conf.server.signIn and not failed then
            return r:redirect(conf.server.fill_sign_in(r), 302) -- fill_sign_in expands the variables in the sign-in URL
        end
        local result = r.external[conf]
        if result.refusal then
            result.edits = relayed_headers(result.refusal) -- applied later by hooks.header
            return r:respond(result.status, auth_reason(result.status), result.refusal.body or "")
        end
    end

    -- Return the status and the WWW-Authenticate challenges for a rejected request.
    function hooks.refuse(conf, r)
        local result = r.external[conf]
        -- This hook cannot set a Location header, so a redirect from the server becomes a 400.
        return math.max(result.status, 400), result.challenges
    end

    -- Copy headers from the server's response to the client's: the headers of a rejection, or else the cookies.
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
