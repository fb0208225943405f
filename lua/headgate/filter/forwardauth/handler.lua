--- The filter for the auth-url annotation (the `external` part of basicauth.Filter in Go). It asks an authentication server about the
-- request `r`, and fails closed: only an explicit success allows the request.
--
-- A route may require a password too (conf.password). The basicauth filter then runs first, and leaves its result in r.password_status: 200
-- for a valid password, and 401 for a wrong one. Both checks must pass, unless conf.any is set. conf.any stands for the annotation
-- "satisfy: any", with which one success is enough.
local auth_url = require "headgate.filter.forwardauth.auth_url"
local credentials = require "headgate.pdk.credentials"
local private_response = require "headgate.pdk.private_response"

local _M = {
    -- This filter shares its settings with the basicauth filter. It runs only if their field `external` is set.
    part = "external",
    -- These settings do not affect who is allowed. The router leaves them out when it compares the checks of two routes.
    ignored = { "timeoutMs", "keepalive", "cache", "signIn", "alwaysCookie" },
}

local EMPTY = {}
local CHECK_ID = "auth-url" -- names this filter when the proxy decides who may read a credential header
-- A route can copy headers such as X-User from the authentication server's response into the backend request. A client could forge such a
-- header, so the proxy removes it from the client's request before any filter runs. These two headers are exempt from that early removal,
-- because clients send them legitimately.
local CLIENT_HEADERS = { authorization = true, cookie = true }

--- An auth-url such as https://auth.test/${namespace} is a different check for each namespace. If the settings have such a variable, the
-- fingerprint also includes the route's Kubernetes object (route.source).
function _M.checks(external, route, serialize)
    local fingerprint = serialize(external)
    for _, variable in ipairs({ "${namespace}", "${ingress_name}", "${service_" }) do
        if fingerprint:find(variable, 1, true) then
            return fingerprint .. serialize(route.source)
        end
    end
    return fingerprint
end

--- For `headgate explain`, the authentication server is not called, and the request continues as if it had passed.
local function explain(conf, r, auth_client)
    local external = conf.external
    local password_suffices = conf.any and conf.password
    local upstream, err = auth_client.locate(external, r)
    if not upstream then
        r:note("the server in auth-url cannot be called: " .. err)
        if password_suffices then
            return false -- The request continues, because a password alone could still admit it.
        end
        return r:answer(500, "auth-unavailable")
    end
    -- With a password, this note follows that of the basicauth filter. "failing that" then means: if the password is wrong.
    r:note_untested("server", (password_suffices and "failing that, " or "") .. "the authentication server "
        .. (external.host or "on this host") .. " must admit the request; explain does not ask it")
    if external.signIn then
        -- Leave out the query of the sign-in URL, which may hold a token.
        local page = external.fill_sign_in(r):match("^[^?]*")
        r:note("a client that is not signed in is redirected to " .. page)
    end
end

local function authenticate(conf, r, auth_client)
    local password_status = r.password_status or 500 -- a missing result must never count as a success
    if conf.password then
        local needs_server
        if conf.any then
            needs_server = password_status == 401
        else
            needs_server = password_status == 200
        end
        if not needs_server then
            return password_status, { r.password_challenge }
        end
    end
    local result = credentials.with_disclosed(r, CHECK_ID, auth_client.check, conf.external)
    r.auth = result
    local server_rejected = result.status == 401 or result.status == 403
    if password_status == 401 and server_rejected then
        -- Both checks have rejected the client. Respond with 401 and all challenges, so that the browser asks for a password.
        return 401, { r.password_challenge, unpack(result.challenges or EMPTY) }
    end
    return result.status, result.challenges
end

function _M.new(pdk)
    local ngx = ngx
    local auth_client = auth_url.new(pdk)
    local hooks = {}

    function hooks.build(conf, route, owner)
        -- The proxy normally rejects a client that is not on the route's IP allow-list. With "satisfy: any", such a client may still sign
        -- in. This flag tells the proxy to leave the allow-list to hooks.access.
        conf.checks_allow_list = conf.any
        auth_url.build(conf.external)
        for _, name in ipairs(conf.external.normalized_copied_names) do
            if not CLIENT_HEADERS[name] then
                -- The backend trusts this header, so the proxy must remove any value that the client sent.
                credentials.declare_identity(route, name, "server")
                -- Declaring the header as a credential too makes the proxy save the client's value, for the authentication server only. The
                -- value may be a token that the server exchanges for another.
                credentials.declare_credential(route, name, { id = CHECK_ID, owner = owner })
            end
        end
    end

    local function set_backend_headers(conf, r)
        if conf.password then -- the backend must not see the password
            ngx.req.clear_header("Authorization")
        end
        local values = r.auth and r.auth.copied or EMPTY -- one for each copied header; empty if the server was not called
        for i, name in ipairs(conf.external.normalized_copied_names) do
            if not credentials.holds_identity(r, name) then -- keep an identity that an EdgePolicy has set
                ngx.req.clear_header(name)
                if values[i] and values[i] ~= "" then
                    local configured_spelling = conf.external.copied[i]
                    ngx.req.set_header(configured_spelling, values[i])
                end
            end
        end
    end

    function hooks.access(conf, r)
        if r:allowed_by_address(conf) then -- with "satisfy: any", an allowed client IP is enough
            set_backend_headers(conf, r)
            return
        end
        -- Reset an X-Forwarded-Host that names another host of this gateway. Otherwise a client could pass the checks of public.example,
        -- while the backend believes that the request is for admin.example.
        r:pin_host()
        if r.explaining then
            return explain(conf, r, auth_client)
        end
        local status, challenges = authenticate(conf, r, auth_client)
        if status == 200 then
            set_backend_headers(conf, r)
            return
        elseif status == 401 and conf.external.signIn then
            return r:redirect(conf.external.fill_sign_in(r), 302)
        end
        return r:challenge(status, challenges)
    end

    function hooks.header(conf, r)
        local cookies = r.auth and r.auth.cookies
        if not cookies then
            return
        end
        if conf.external.alwaysCookie or ngx.status < 400 then
            r.response.add("Set-Cookie", cookies)
            private_response.mark(r)
        end
    end

    return hooks
end

return _M
