--- Enforces mutual TLS for a route (clientcertificate.Filter in Go). nginx has already verified the client certificate during the
-- handshake, against the CAs of the host that the SNI names. This filter trusts that result only under two conditions:
--   - The SNI equals the request's host. Otherwise a client could present a valid certificate for a.example in the handshake, and then
--     send "Host: b.example".
--   - The nginx.conf that this worker has loaded uses the route's CA bundle for that host.
--
-- The fields of `conf`, the filter's settings for a route:
--   authority  the ID of the CA bundle
--   verify     as nginx's ssl_verify_client: "on" requires a valid certificate, "optional" also accepts a client without one, and
--              "optional_no_ca" also accepts a certificate that no trusted CA has signed
--   subjects   regexes that must all match the certificate's subject
--   errorPage  a URL to which rejected clients are redirected
--   pass       true if the backend also gets the certificate itself
--   cleartext  true if plain HTTP requests are allowed, although they have no certificate
local normalize_name = require("headgate.pdk.text").server_name

local concat, match = table.concat, string.match

local _M = {}

local MISDIRECTED = 421
-- nginx turns both of these internal statuses into a 400 with an explanation.
local BAD_CERTIFICATE, NO_CERTIFICATE = 495, 496

local function requires_certificate(conf)
    return conf.verify == "on" or #conf.subjects > 0
end

local function is_same_host(server_name, host)
    return server_name == host or normalize_name(server_name) == host
end

--- Report whether a subrequest for external authentication may skip this filter.
-- Suppose that /app has an auth-url that points to /auth on this gateway, and both routes require client certificates. The gateway's
-- subrequest to /auth has no certificate. It is still allowed if the client has passed an identical check on /app.
-- @tparam table conf this filter's settings on /auth
-- @tparam table|nil original_route_conf this filter's settings on /app. If they allow plain HTTP, the client may have shown no certificate.
function _M.skippable(conf, original_route_conf)
    if not original_route_conf or original_route_conf.cleartext then
        return false
    end
    return conf.authority == original_route_conf.authority and conf.verify == original_route_conf.verify
        and concat(conf.subjects, "\n") == concat(original_route_conf.subjects, "\n")
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    -- Maps each hostname to the ID of the CA bundle that this worker's nginx.conf uses for it. An Ingress class can have its own routes for
    -- a hostname. The key then has the class as a suffix: "shop.example.com/@internal" instead of "shop.example.com".
    local ca_ids_by_host = pdk.builtin.authorities

    --- Like nginx, try the exact name first, and then the wildcard.
    local function loaded_ca_id(name, class)
        local suffix = class and pdk.builtin.class_suffix(class) or ""
        local exact = ca_ids_by_host[name .. suffix]
        if exact then
            return exact
        end
        local parent = match(name, "^[^.]+(%..+)$") or ""
        return ca_ids_by_host["*" .. parent .. suffix]
    end

    local function reject(conf, r, status)
        r:note("the path requires a client certificate (auth-tls-secret), and explain sends none")
        if conf.errorPage then
            return r:redirect(conf.errorPage, 302)
        end
        return r:answer(status, "client-certificate")
    end

    --- Describe the certificate to the backend. This overwrites any headers of these names, even from a trusted proxy.
    -- `result` is nginx's verification result: "SUCCESS", "FAILED:reason", or "NONE" without a certificate. It is nil for plain HTTP.
    local function set_certificate_headers(conf, result)
        local subject, issuer, certificate
        if result and result ~= "NONE" then
            subject = get("ssl_client_s_dn")
            issuer = get("ssl_client_i_dn")
            certificate = conf.pass and get("ssl_client_escaped_cert")
        end
        local set = ngx.req.set_header
        set("ssl-client-verify", result)
        set("ssl-client-subject-dn", subject)
        set("ssl-client-issuer-dn", issuer)
        set("ssl-client-cert", certificate)
    end

    local function enforce_verify_result(conf, r, result)
        if result == "NONE" then
            if conf.verify == "on" then
                return reject(conf, r, NO_CERTIFICATE)
            end
        elseif result ~= "SUCCESS" and conf.verify ~= "optional_no_ca" then
            return reject(conf, r, BAD_CERTIFICATE)
        end
        for i = 1, #conf.subjects do
            local subject = result ~= "NONE" and get("ssl_client_s_dn")
            if not subject or not r.re.find(subject, conf.subjects[i], "jo") then
                r:note("the path requires a client certificate that matches auth-tls-match-cn")
                return r:answer(403, "client-certificate")
            end
        end
        r.client_certificate = result ~= "NONE" -- tells header templates and snippets that they may read the $ssl_client_* variables
        set_certificate_headers(conf, result)
    end

    local function check_https_request(conf, r)
        if get("https") ~= "on" then
            -- Plain HTTP has no certificate. Only remove forged headers here, because the request may yet be redirected to HTTPS.
            return set_certificate_headers(conf, nil)
        end
        local host, sni = get("host") or "", get("ssl_server_name") or ""
        -- When a route's CA bundle changes, the new route is pushed at once, but nginx uses the new bundle only after a reload. Fail closed
        -- until then.
        if loaded_ca_id(host, r.host.class) ~= conf.authority then
            r:note("nginx has not loaded the authorities of auth-tls-secret yet")
            return r:answer(503, "not-loaded")
        end
        -- Without SNI, nginx has not used this host's CAs, so treat the client as having no certificate.
        if sni == "" then
            return enforce_verify_result(conf, r, "NONE")
        end
        -- The SNI must name the request's host.
        --
        -- A resumed TLS session needs a second test, because it keeps the verification result of its first handshake. Newer nginx versions
        -- let a session that began with a.example resume with b.example, if the CAs of both hosts have the same subjects, even with
        -- different keys. So the SNI with which the session began, session_name(), must name the request's host too.
        local resumed = get("ssl_session_reused") == "r" -- nginx's value for "reused"
        local names_match = is_same_host(sni, host)
        if names_match and resumed then
            names_match = is_same_host(pdk.builtin.session_name() or "", host)
        end
        if not names_match then
            r:note("this hostname uses client certificates, so the client must also send it as the TLS server name (SNI)")
            return r:answer(MISDIRECTED, "misdirected")
        end
        return enforce_verify_result(conf, r, get("ssl_client_verify") or "NONE")
    end

    local function check_plain_http_request(conf, r)
        if get("https") ~= "on" and requires_certificate(conf) and not conf.cleartext then
            return reject(conf, r, NO_CERTIFICATE)
        end
    end

    return {
        first = check_https_request, -- the hook `first` runs before the gateway redirects plain HTTP to HTTPS
        -- The hook `limit` runs after the redirect to HTTPS, so a plain HTTP request is rejected only if it was not redirected.
        limit = check_plain_http_request,
    }
end

--- Create the handler for certificates that nginx itself rejects before the router runs, such as expired or revoked ones.
function _M.new_rejection_handler(find_route)
    return function()
        local route = find_route(ngx.var.host or "", ngx.var.uri)
        local conf = route and route.steps and route.steps.client_certificate
        if conf and conf.errorPage then
            return ngx.redirect(conf.errorPage, 302)
        end
        return ngx.exit(BAD_CERTIFICATE)
    end
end

return _M
