--- Checks the client certificate of a request (clientcertificate.Filter). nginx has verified it in
-- the handshake, with the authorities of the server that the SNI selected. That result counts only
-- if that SNI is the host of the request, and this worker's server has the route's authority.
local normal = require("headgate.pdk.text").server_name

local concat, match = table.concat, string.match

local _M = {}

local MISDIRECTED = 421
-- nginx answers both with 400, and a page that says why.
local BAD_CERTIFICATE, NO_CERTIFICATE = 495, 496

--- Does the route refuse clients without a certificate?
local function required(conf)
    return conf.verify == "on" or #conf.subjects > 0
end

local function names(server_name, host)
    return server_name == host or normal(server_name) == host
end

--- Has the client's own request passed the same check?
function _M.skippable(conf, passed)
    return passed and not passed.cleartext and conf.authority == passed.authority
        and conf.verify == passed.verify
        and concat(conf.subjects, "\n") == concat(passed.subjects, "\n")
end

function _M.new(pdk)
    local ngx, get, authorities = ngx, pdk.get, pdk.builtin.authorities

    --- Find the authority as nginx finds the server: by the exact name, then by wildcard.
    local function authority_of(name, class)
        local suffix = class and pdk.builtin.class_suffix(class) or ""
        return authorities[name .. suffix]
            or authorities["*" .. (match(name, "^[^.]+(%..+)$") or "") .. suffix]
    end

    local function refuse(conf, r, status)
        r:note("the path requires a client certificate (auth-tls-secret), and explain sends none")
        if conf.errorPage then
            return r:redirect(conf.errorPage, 302)
        end
        return r:answer(status, "client-certificate")
    end

    --- Replace the headers, also those that a trusted proxy has sent.
    local function pass_on(conf, result)
        local set, sent = ngx.req.set_header, result and result ~= "NONE" or nil
        set("ssl-client-verify", result)
        set("ssl-client-subject-dn", sent and get("ssl_client_s_dn"))
        set("ssl-client-issuer-dn", sent and get("ssl_client_i_dn"))
        set("ssl-client-cert", sent and conf.pass and get("ssl_client_escaped_cert"))
    end

    --- @tparam string result "SUCCESS", "NONE" or "FAILED:reason"
    local function judge(conf, r, result)
        if result == "NONE" then
            if conf.verify == "on" then
                return refuse(conf, r, NO_CERTIFICATE)
            end
        elseif result ~= "SUCCESS" and conf.verify ~= "optional_no_ca" then
            return refuse(conf, r, BAD_CERTIFICATE)
        end
        for i = 1, #conf.subjects do
            local subject = result ~= "NONE" and get("ssl_client_s_dn")
            if not subject or not r.re.find(subject, conf.subjects[i], "jo") then
                r:note("the path requires a client certificate that matches auth-tls-match-cn")
                return r:answer(403, "client-certificate")
            end
        end
        r.client_certificate = result ~= "NONE"
        pass_on(conf, result)
    end

    local function first(conf, r)
        if get("https") ~= "on" then
            return pass_on(conf, nil)
        end
        local host, sni = get("host") or "", get("ssl_server_name") or ""
        if authority_of(host, r.host.class) ~= conf.authority then
            r:note("nginx has not loaded the authorities of auth-tls-secret yet")
            return r:answer(503, "not-loaded")
        end
        if sni == "" then
            return judge(conf, r, "NONE")
        end
        -- Newer nginx resumes a session on every server whose authorities have the same subjects.
        local resumed = get("ssl_session_reused") == "r"
        if not names(sni, host)
            or resumed and not names(pdk.builtin.session_name() or "", host) then
            r:note("a host with client certificates must also be the name in the TLS handshake")
            return r:answer(MISDIRECTED, "misdirected")
        end
        return judge(conf, r, get("ssl_client_verify") or "NONE")
    end

    -- A request over http that was not redirected to https.
    local function limit(conf, r)
        if get("https") ~= "on" and required(conf) and not conf.cleartext then
            return refuse(conf, r, NO_CERTIFICATE)
        end
    end

    return { first = first, limit = limit }
end

--- Make the handler for certificates that nginx refuses before the router runs, such as expired
-- or revoked ones. It looks up the route only for its error page.
-- @tparam function find_route function(host name, path)
-- @treturn function
function _M.refusal(find_route)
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
