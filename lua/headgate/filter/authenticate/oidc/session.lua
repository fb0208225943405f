--- Stores a user's OIDC session in a sealed (encrypted and authenticated) cookie. There is no server-side copy. `conf` is a policy's
-- OIDC configuration, and `r` is the request.
--
-- A session has these fields. All times are Unix seconds.
--   id       a random ID that stays the same across refreshes
--   began    when the user logged in
--   claims   the user's claims from the provider
--   checked  when the provider last confirmed the user; missing in sessions of release 0.3
--   asked    when an unfinished recheck (a silent redirect to the provider) began
--   info     the set of claim names that did not come from the ID token, usually from userinfo
--   doubted  the time since which the userinfo endpoint has been rejecting the calls
--   token    the refresh token, if there is one
--   proxy    the name of the proxy that created this version of the session
--   due      when that proxy refreshes the session
--   late     when any other proxy refreshes it; without a refresh token, when a recheck is due
--   domain   the policy's cookieDomain, if the session is valid on all hosts of that domain
--   tokens   the tokens that are forwarded to the backend (tokens.lua)
local claims = require "headgate.pdk.claims"
local cookies = require "headgate.filter.authenticate.oidc.cookies"
local page = require "headgate.filter.authenticate.oidc.page"
local seal = require "headgate.filter.authenticate.oidc.seal"
local SESSION_PREFIX = require("headgate.pdk.cookies").SESSION

local _M = {}

-- The cookie is sent with every request, so a session above this size keeps only the claims that policies use.
local TRIM_ABOVE_BYTES = 2048
-- cjson writes only 14 digits, so it would round numbers of this size or more.
local PRECISION_LIMIT = 1e14
-- The "hint" cookie holds the ID token for id_token_hint. It is sent only to the logout path, so it may use this much of the header
-- space that is reserved for the application's cookies.
local HINT_EXTRA_BYTES = 1024
local EMPTY = {}

--- Add the cookie names and attributes to conf. A "jar" describes the two cookies of one session: the session itself and the logout
-- hint. There is one jar for a single host, and one for cookieDomain.
-- @tparam number max_header_bytes the longest header line that nginx accepts
function _M.prepare(conf, max_header_bytes)
    conf.capacity = cookies.capacity(max_header_bytes) -- the longest value that the cookies can hold
    conf.host_jar = {
        session = { name = SESSION_PREFIX .. conf.id, path = "/" },
        hint = { name = "headgate-logout-" .. conf.id, path = page.LOGOUT },
    }
    local domain = conf.cookieDomain
    if domain then
        -- Both names begin with SESSION_PREFIX, so the proxy also hides both cookies from backends on hosts without this login.
        local prefix = SESSION_PREFIX .. domain .. "-"
        conf.domain_jar = {
            domain = domain,
            session = { name = prefix .. conf.id, path = "/", domain = domain },
            hint = { name = prefix .. "logout-" .. conf.id, path = page.LOGOUT, domain = domain },
        }
    end
end

--- Return the jars that are valid on the request's host, in order of preference.
local function jars_for_host(conf, r)
    local domain = conf.cookieDomain
    if domain then
        -- The host must be the domain itself or one of its subdomains.
        local dotted_host = "." .. (r.get("host") or "")
        local suffix = "." .. domain
        if dotted_host:sub(-#suffix) == suffix then
            return { conf.domain_jar, conf.host_jar }
        end
    end
    return { conf.host_jar }
end

local function jar_for_session(conf, session)
    return session.domain and conf.domain_jar or conf.host_jar
end

--- Return the associated data for the encryption. It binds a sealed value to one purpose, policy, provider, OAuth client, scheme and host.
-- @tparam string|nil domain bind the value to this domain instead of the request's host
function _M.associated_data(conf, r, purpose, domain)
    local scope
    if domain then
        scope = "domain " .. domain
    else
        scope = r.get("host") or ""
    end
    return table.concat({ purpose, conf.policy, conf.id, r:scheme(), scope }, "\n")
end

--- Decrypt and return the request's first valid cookie for a purpose.
-- @tparam string purpose "session" or "hint"
-- @tparam function is_current takes the decrypted value and conf, and reports whether the value is unexpired
local function open_first(conf, r, purpose, is_current)
    for _, jar in ipairs(jars_for_host(conf, r)) do
        for _, value in ipairs(cookies.sent(jar[purpose], r)) do
            local opened = seal.decrypt(conf.secret, _M.associated_data(conf, r, purpose, jar.domain), value)
            if opened and is_current(opened, conf) then
                return opened
            end
        end
    end
    return nil
end

local function is_within_lifetime(session, conf)
    return ngx.now() < session.began + conf.lifetime
end

--- @treturn table|nil the session of the request, unless its lifetime has ended
function _M.read(conf, r)
    return open_first(conf, r, "session", is_within_lifetime)
end

--- Return the claims that policies use, merged over all routes of the host that share this session. The result maps a claim name to
-- true if the whole claim is needed, or else to the set of needed values, for example { email = true, groups = { admins = true } }.
function _M.used_claims(conf, r)
    local used = {}
    -- Visit the host's routes that have a login. route.claims_from has an entry for each policy that authenticates on the route.
    for _, route in ipairs(r:routes_with_paths("authenticate")) do
        local shares_session = route.claims_from[conf.policy]
        local used_by_route = shares_session and claims.needed_by(route)
        for name, values in pairs(used_by_route or EMPTY) do
            if values == true or used[name] == true then
                used[name] = true
            else
                used[name] = used[name] or {}
                for value in pairs(values) do
                    used[name][value] = true
                end
            end
        end
    end
    return used
end

--- Replace large numbers by strings. A rounded user ID could be the ID of another user.
local function stringify_large_numbers(object)
    for key, value in pairs(object) do
        if type(value) == "table" then
            stringify_large_numbers(value)
        elseif type(value) == "number" and math.abs(value) >= PRECISION_LIMIT then
            object[key] = claims.text(value) or value
        end
    end
end

--- Encrypt a session. A large session first drops the claims that no policy of the host uses. A session for a whole domain keeps all
-- claims, because policies on other hosts may need them.
-- @treturn[1] string the value of the cookie
-- @treturn[2] nil
-- @treturn[2] number its length, which is more than conf.capacity
function _M.seal(conf, r, session)
    local associated_data = _M.associated_data(conf, r, "session", session.domain)
    stringify_large_numbers(session.claims)
    local value = seal.encrypt(conf.secret, associated_data, session)
    if #value > TRIM_ABOVE_BYTES and not session.domain then
        local used_claims = _M.used_claims(conf, r)
        local kept = claims.reduce(session.claims, used_claims)
        -- Rebuild session.info for the remaining claims. A nested claim "a.b" came from userinfo if its outer object "a" did.
        local info = {}
        for name in pairs(kept) do
            info[name] = session.info[claims.outermost(session.claims, name)]
        end
        session.claims, session.info = kept, info
        value = seal.encrypt(conf.secret, associated_data, session)
    end
    if #value > conf.capacity then
        return nil, #value
    end
    return value
end

--- Seal the session of a new login. It is for the whole cookieDomain, unless it is too large with
-- all its claims. The user then gets a session for each host, as without cookieDomain.
-- @return as seal()
function _M.seal_new(conf, r, session)
    local preferred_jar = jars_for_host(conf, r)[1]
    session.domain = preferred_jar.domain -- nil for the jar of a single host
    local value, length = _M.seal(conf, r, session)
    if value or not session.domain then
        return value, length
    end
    ngx.log(ngx.WARN, "policy ", conf.policy, ": a session takes ", length, " bytes with all its ",
        "claims, and the limit is ", conf.capacity, ", so it is valid only on one host; have the ",
        "provider send fewer groups, or raise http.largeHeaderBufferSize")
    session.domain = nil
    return _M.seal(conf, r, session)
end

--- Delete a cookie from the jars in which the browser has it.
-- @tparam string purpose "session" or "hint"
-- @tparam table|nil except_jar a jar to leave alone
function _M.delete(conf, r, purpose, except_jar)
    for _, jar in ipairs(jars_for_host(conf, r)) do
        if jar ~= except_jar and cookies.sent(jar[purpose], r)[1] then
            cookies.set(jar[purpose], r, "", 0) -- a Max-Age of 0 deletes the cookie
        end
    end
end

--- Give the browser a sealed session.
function _M.send(conf, r, session, value)
    local jar = jar_for_session(conf, session)
    local remaining_seconds = math.max(0, session.began + conf.lifetime - ngx.now())
    cookies.set(jar.session, r, value, remaining_seconds)
    _M.delete(conf, r, "session", jar) -- an older session may be in the other jar
end

--- Give the browser the ID token for its logout, if that fits beside the session.
-- @tparam string value the sealed session
function _M.send_hint(conf, r, session, value, id_token)
    local cookie = jar_for_session(conf, session).hint
    local hint = seal.encrypt(conf.secret, _M.associated_data(conf, r, "hint", session.domain), { id_token })
    local in_session = (session.tokens or EMPTY).idToken
    -- Send no hint if the session already contains the ID token, or if both cookies together would make the Cookie header too long.
    local room_beside_session = conf.capacity + HINT_EXTRA_BYTES - #value
    if in_session or #hint > conf.capacity or #hint > room_beside_session then
        return cookies.set(cookie, r, "", 0) -- delete any hint from an earlier login
    end
    cookies.set(cookie, r, hint, conf.lifetime)
end

--- @tparam table|nil session
-- @treturn string|nil the ID token for the logout
function _M.read_hint(conf, r, session)
    local hint = open_first(conf, r, "hint", function() return true end) -- a hint has no expiry to check
    -- Prefer the session's own copy. The hint is a list whose only element is the token.
    if session and session.tokens and session.tokens.idToken then
        return session.tokens.idToken
    end
    return hint and hint[1]
end

return _M
