--- Asks the server of auth-url about a request (the part "external" of basicauth.Filter), and
-- combines its result with that of the filter basicauth as nginx's "satisfy" does. Only an explicit
-- 200 admits a request.
local auth_url = require "headgate.filter.forwardauth.auth_url"
local credentials = require "headgate.pdk.credentials"

local _M = {
    part = "external", ignored = { "timeoutMs", "keepalive", "cache", "signIn", "alwaysCookie" },
}

local NONE = {}
local CHECK_ID = "auth-url"
-- A server may replace these, but what the client sends in them is not a forged identity.
local CLIENT_HEADERS = { authorization = true, cookie = true }

--- The same server is another check if it is asked about another object.
function _M.checks(rule, route, describe)
    local text = describe(rule)
    for _, variable in ipairs({ "${namespace}", "${ingress_name}", "${service_" }) do
        if text:find(variable, 1, true) then
            return text .. describe(route.source)
        end
    end
    return text
end

--- Say what would be checked. The server is not asked, and the request goes on as if it had passed.
local function explain(conf, r, server)
    local rule, optional = conf.external, conf.any and conf.password
    local upstream, err = server.locate(rule, r)
    if not upstream then
        r:note("auth-url cannot be asked: " .. err)
        return not optional and r:answer(500, "auth-unavailable")
    end
    r:note((optional and "failing that, " or "") .. "the authentication server "
        .. (rule.host or "on this host") .. " must admit the request; explain does not ask it")
    if rule.signIn then
        local page = rule.fill_sign_in(r):match("^[^?]*") -- the query may hold a token
        r:note("a client that is not signed in is redirected to " .. page)
    end
end

--- @treturn number status
-- @treturn table|nil challenges
local function authenticate(conf, r, server)
    local status = r.password_status or 500
    if conf.password and status ~= (conf.any and 401 or 200) then
        return status, { r.password_challenge }
    end
    local result = credentials.with_disclosed(r, CHECK_ID, server.check, conf.external)
    r.auth = result
    if status == 401 and (result.status == 401 or result.status == 403) then
        return 401, { r.password_challenge, unpack(result.challenges or NONE) }
    end
    return result.status, result.challenges
end

function _M.new(pdk)
    local ngx, server = ngx, auth_url.new(pdk)
    local hooks = {}

    function hooks.build(conf, route, owner)
        conf.judges_clients = conf.any
        auth_url.build(conf.external)
        for _, name in ipairs(conf.external.dashed) do
            if not CLIENT_HEADERS[name] then
                credentials.declare_identity(route, name, "server")
                -- The server still gets the client's value, which may be a token that it replaces.
                credentials.declare_credential(route, name, { id = CHECK_ID, owner = owner })
            end
        end
    end

    --- Give the backend the headers of the server's response, in place of any others.
    local function admit(conf, r)
        if conf.password then
            ngx.req.clear_header("Authorization")
        end
        local values = r.auth and r.auth.copied or NONE
        for i, name in ipairs(conf.external.dashed) do
            if not credentials.holds_identity(r, name) then
                ngx.req.clear_header(name)
                if (values[i] or "") ~= "" then
                    ngx.req.set_header(conf.external.copied[i], values[i])
                end
            end
        end
    end

    function hooks.access(conf, r)
        if r:allowed_by_address(conf) then
            return admit(conf, r)
        end
        r:pin_host()
        if r.explaining then
            return explain(conf, r, server)
        end
        local status, challenges = authenticate(conf, r, server)
        if status == 200 then
            return admit(conf, r)
        elseif status == 401 and conf.external.signIn then
            return r:redirect(conf.external.fill_sign_in(r), 302)
        end
        return r:challenge(status, challenges)
    end

    function hooks.header(conf, r)
        local cookies = r.auth and r.auth.cookies
        if cookies and (conf.external.alwaysCookie or ngx.status < 400) then
            r.response.add("Set-Cookie", cookies)
        end
    end

    return hooks
end

return _M
