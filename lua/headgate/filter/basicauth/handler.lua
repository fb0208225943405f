--- Authenticates requests by password and by asking a server (model.Auth). The checks and satisfy
-- combine as in nginx. Only an explicit 200 of a check admits a request.
local semaphore = require "ngx.semaphore"

local basic = require "headgate.filter.basicauth.basic"
local checked_host = require "headgate.http.forwarded_host"
local digest = require "headgate.filter.basicauth.digest"
local external = require "headgate.filter.forwardauth.auth_url"
local forwarding = require "headgate.http.forwarding"
local hasher = require "headgate.filter.basicauth.hasher"
local random = require "headgate.ffi.random"
local response_lines = require "headgate.ffi.response_lines"

local add_header = require("ngx.resp").add_header

local _M = {}

local NONE = {}

local function build_users(decoded)
    local users = {}
    for name, hash in decoded.users:gmatch("([^\t\n]+)\t([^\n]+)") do
        users[name] = hash
    end
    return users
end

local function build(conf)
    conf.judges_clients = conf.any
    if conf.password then
        conf.password.quoted_realm = '"' .. conf.password.realm:gsub('["\\]', "\\%0") .. '"'
    end
    if conf.external then
        external.build(conf.external)
    end
end

--- Make the keyed hash of this proxy. The key outlives reloads, as the caches do.
local function new_signer(ngx)
    local meta, fresh = ngx.shared.headgate_meta, random.bytes(32)
    meta:safe_add("auth key", fresh)
    local key = meta:get("auth key") or fresh
    return function(text) return ngx.hmac_sha1(key, text) end
end

--- @treturn function function(rule, r) gives a status, and a challenge with 401
local function new_password_check(env, sign)
    local ngx, lists = env.ngx, env.state:kind("setting", build_users)
    local o = {
        ngx = ngx, get = env.get, dict = ngx.shared.headgate_logins, sign = sign, now = env.now,
        hasher = hasher.new({
            semaphore = semaphore, spawn = function(f) return ngx.timer.at(0, f) end,
        }),
    }
    local check_basic, check_digest = basic.new(o), digest.new(o)
    return function(rule, r)
        local users = lists:get(rule.users, r.stamp)
        if not users then
            return 503
        end
        return (rule.digest and check_digest or check_basic)(rule, users)
    end
end

--- Say what would be checked. Nobody is asked, and the request goes on as if it had passed.
local function explain(conf, r, server)
    local password, rule = conf.password, conf.external
    if password then
        r:note("the client must pass " .. (password.digest and "digest" or "basic")
            .. " authentication (auth-secret) or gets 401; explain does not check passwords")
    end
    if not rule then
        return false
    end
    local upstream, err = server.locate(rule, r)
    if not upstream then
        r:note("auth-url cannot be asked: " .. err)
        return not (conf.any and password) and r:answer(500)
    end
    r:note((conf.any and password and "failing that, " or "") .. "the authentication server "
        .. (rule.host or "on this host") .. " must admit the request; explain does not ask it")
    if rule.signIn then
        local page = rule.fill_sign_in(r):match("^[^?]*") -- the query may hold a token
        r:note("a client that is not signed in is redirected to " .. page)
    end
end

function _M.new(env)
    local ngx = env.ngx
    local sign = new_signer(ngx)
    local check_password, server = new_password_check(env, sign), external.new(env, sign)

    --- @treturn number status
    -- @treturn table|nil challenges
    local function judge(conf, r)
        local status, challenge = 500, nil
        if conf.password then
            status, challenge = check_password(conf.password, r)
            if not conf.external or status ~= (conf.any and 401 or 200) then
                return status, { challenge }
            end
        end
        local verdict = server.check(conf.external, r)
        r.auth = verdict
        if status == 401 and (verdict.status == 401 or verdict.status == 403) then
            return 401, { challenge, unpack(verdict.challenges or NONE) }
        end
        return verdict.status, verdict.challenges
    end

    --- The backend trusts the copied headers, so the client's go even if the server was not asked.
    local function admit(conf, r)
        if conf.password then
            ngx.req.clear_header("Authorization")
        end
        local rule, values = conf.external, r.auth and r.auth.copied or NONE
        for _, name in ipairs(rule and rule.dashed or NONE) do
            ngx.req.clear_header(name)
        end
        if rule and env.config.odd_headers then
            rule.reserved = rule.reserved or forwarding.reserved(rule.dashed)
            forwarding.clear_lookalikes(ngx.req, rule.reserved)
        end
        for i, value in ipairs(values) do
            if value ~= "" then
                ngx.req.set_header(rule.copied[i], value)
            end
        end
    end

    local function access(conf, r)
        if conf.any and (conf.byAddress or r.address_allowed) and r:admitted() then
            r:note("the client's address is allowed, so it need not sign in (satisfy: any)")
            return admit(conf, r)
        end
        if conf.external then
            checked_host.keep(env, r)
        end
        if r.explaining then
            return explain(conf, r, server)
        end
        local status, challenges = judge(conf, r)
        if status == 200 then
            return admit(conf, r)
        end
        if status == 401 and conf.external and conf.external.signIn then
            return r:redirect(conf.external.fill_sign_in(r), 302)
        end
        for _, challenge in ipairs(challenges or NONE) do
            response_lines.add("WWW-Authenticate", challenge)
        end
        return r:answer(status)
    end

    local function header(conf, r)
        local cookies = r.auth and r.auth.cookies
        if cookies and (conf.external.alwaysCookie or ngx.status < 400) then
            add_header("Set-Cookie", cookies)
        end
    end

    return { build = build, access = access, header = header }
end

return _M
