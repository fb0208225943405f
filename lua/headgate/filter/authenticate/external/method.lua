--- The external authentication method (external.Conf in Go). Like the auth-url annotation, it asks an authentication server about each
-- request, and it turns the server's response headers into identity claims. A claim is a fact about the user, such as the email address.
--
-- The authentication filter calls the hooks with `conf`, the settings of this method in one EdgePolicy, and the request object `r`:
--   1. identify asks the server.
--   2. If no method of the policy accepts the request, refuse proposes an error status.
--   3. sign_in may then send another response instead of that error, such as a redirect to the sign-in page.
--   4. header runs when the response headers are sent to the client.
local auth_reason = require "headgate.pdk.auth_reason"
local auth_url = require "headgate.filter.forwardauth.auth_url"
local credentials = require "headgate.pdk.credentials"
local has_dot_segments = require("headgate.pdk.target").has_dot_segments
local rejection_header_edits = require("headgate.filter.forwardauth.ext_authz").rejection_header_edits

local _M = { title = "the consent of an authentication server" } -- completes messages such as "the client needs ..."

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

--- Build the claims from the server's response headers. conf.claims names one claim for each header value. For example, the names
-- { "sub", "groups" } and the values { "ann", "dev, ops" } give sub = "ann" and groups = { "dev", "ops" }.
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

-- The result for a path with dot segments, about which the server is not asked.
local AMBIGUOUS_PATH = { status = 400 }

function _M.new(pdk)
    local ngx = ngx
    local auth_client = auth_url.new(pdk)
    local hooks = {}

    -- Prepare conf when the route is built. policy_conf.policy is the name of the EdgePolicy, such as "shop/login".
    function hooks.build(conf, _, policy_conf)
        conf.policy = policy_conf.policy
        -- conf.verified tells nginx how to connect to a server whose TLS certificate must be verified. It is nil for other servers.
        auth_url.build(conf.server, conf.verified)
        for _, name in ipairs(conf.claims) do
            conf.reads_email_verified = conf.reads_email_verified or name == "email_verified"
        end
    end

    -- Ask the server, and return the claims if it allows the request. Otherwise return nil and the flag has_failed. That flag is false
    -- for a 401, which only means that the client has not signed in yet, and true for any other status.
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
            local header_values = result.copied -- the values of the server's response headers, in the order of conf.claims
            return claims_of(conf, header_values)
        end
        local has_failed = result.status ~= 401
        return nil, has_failed
    end

    -- Respond in place of the error that hooks.refuse has proposed. has_failed is the second result of hooks.identify.
    --   - If the client has merely not signed in, and there is a sign-in page, redirect to that page.
    --   - Otherwise, if the policy relays rejections, send the server's own response.
    --   - Otherwise return nothing, so that the client gets the proposed error.
    function hooks.sign_in(conf, r, has_failed)
        if conf.server.signIn and not has_failed then
            return r:redirect(conf.server.fill_sign_in(r), 302) -- fill_sign_in expands the variables in the sign-in URL
        end
        local result = r.external[conf]
        local rejection = result.refusal -- the server's whole response; set only if it must be relayed
        if rejection then
            result.header_edits = rejection_header_edits(rejection) -- applied later by hooks.header
            local logged_reason = auth_reason(result.status)
            return r:respond(result.status, logged_reason, rejection.body or "")
        end
    end

    -- Propose the error for a rejected request: return its status and its WWW-Authenticate challenges.
    function hooks.refuse(conf, r)
        local result = r.external[conf]
        -- This hook cannot set a Location header, so a redirect from the server (3xx) becomes a 400.
        return math.max(result.status, 400), result.challenges
    end

    -- Copy headers from the authentication server's response to the client's response. After a relayed rejection, these are the rejection's
    -- headers. Otherwise they are the server's Set-Cookie headers, unless the client's response is an error.
    function hooks.header(conf, r)
        local result = r.external and r.external[conf]
        if result and result.header_edits then
            r.response.edit(result.header_edits)
        elseif result and result.cookies and ngx.status < 400 then
            r.response.add("Set-Cookie", result.cookies)
        end
    end

    return hooks
end

return _M
