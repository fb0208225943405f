--- Finds out who sends a request (authenticate.Filter). Each policy must admit it, and one of a
-- policy's methods suffices. docs/internals/pdk.md describes the hooks of a method.
local auth_reason = require "headgate.pdk.auth_reason"
local text_of = require("headgate.pdk.claims").text
local user = require "headgate.pdk.user"

local concat, ipairs, type = table.concat, ipairs, type

local _M = {}

local METHODS = {
    apikey = require "headgate.filter.authenticate.apikey.method",
    basic = require "headgate.filter.authenticate.basic.method",
    external = require "headgate.filter.authenticate.external.method",
    hmac = require "headgate.filter.authenticate.hmac.method",
    oidc = require "headgate.filter.authenticate.oidc.method",
    jwt = require "headgate.filter.authenticate.jwt.method",
}
local NONE, WEAK_KEYS = {}, { __mode = "k" }

--- Each policy is a check of its own.
function _M.checks(conf, _, describe)
    local texts = {}
    for i, entry in ipairs(conf.list) do
        texts[i] = describe(entry)
    end
    return unpack(texts)
end

--- Append the logins of a route to a list.
local function add_logins(list, conf)
    for _, entry in ipairs(conf.list) do
        for _, method in ipairs(entry.methods) do
            list[#list + 1] = method.oidc
        end
    end
    return list
end

--- A login needs its callback on the host, whichever paths the route has.
function _M.paths(conf)
    return add_logins({}, conf)[1] and METHODS.oidc.paths
end

--- Add a function to a chain that ends at the first true result. LuaJIT compiles short loops badly.
local function chain(before, step)
    if not before then
        return step
    end
    return function(r) return before(r) or step(r) end
end

--- Lengths keep a name from posing as several.
-- @treturn string|nil nil if the claims name nobody
local function name_of(way, claims)
    local iss, sub = text_of(claims.iss) or "", text_of(claims.sub) or ""
    local name = sub ~= "" and way.label .. #iss .. ":" .. iss .. #sub .. ":" .. sub or nil
    if way.names then
        way.names[claims] = name
    end
    return name
end

--- Put the user into the access log. With several policies, the nearest one names the user.
local function log_user(way, claims, r)
    local name = way.users and way.users[claims]
    if not name then
        name = user.name(claims)
        if way.users then
            way.users[claims] = name
        end
    end
    if name then
        way.verdicts.admitted(r, name)
    end
end

--- Note who the client is for one policy. The request has room for these fields, so no table is
-- made for them.
local function admit(entry, way, claims, r)
    local name = way.names and way.names[claims] or name_of(way, claims)
    if not name then
        r.unnamed, name = true, way.label .. "\0" .. way.unique()
    end
    r[entry.policy] = claims
    r.claims = claims
    r.identity = r.identity and r.identity .. name or name
    if way.verdicts.has_access_log then
        log_user(way, claims, r)
    end
end

--- Add a text, or a list of them, unless the list has it.
local function add_new(list, more)
    for _, text in ipairs(type(more) == "table" and more or { more }) do
        list[#list + 1] = not list[text] and text or nil
        list[text] = true
    end
end

local function failed_otherwise(failures, way)
    for other in pairs(failures) do
        if other ~= way then
            return true
        end
    end
end

--- Name what the methods of a policy accept, such as "a login or an API key".
local function titles_of(entry)
    local titles = {}
    for _, way in ipairs(entry.ways) do
        add_new(titles, way.title)
    end
    return concat(titles, " or ")
end

--- @treturn string the reason of a refusal, as a label of a metric
-- @treturn string the same for a person
local function reason_of(entry, failures, status)
    if status >= 500 then
        return "unavailable", "the credentials cannot be checked now"
    end
    for _, way in ipairs(entry.ways) do
        local failure = failures[way]
        if failure then
            local why = type(failure) == "table" and failure.why
            return "invalid-credentials",
                way.title .. " was rejected" .. (why and ": " .. why or "")
        end
    end
    return "no-credentials", "the client needs " .. titles_of(entry)
end

--- Answer a request that no method of a policy admits. A client that has sent wrong credentials is
-- told so, and is not sent to a login page.
local function refuse(entry, failures, r)
    local status, challenges, retry_after = 0, NONE, nil
    for _, way in ipairs(entry.ways) do
        local own, challenge, wait = way.hooks.refuse(way.conf, r, failures[way])
        if own > status then
            status, challenges, retry_after = own, {}, wait
        end
        if own == status then
            add_new(challenges, challenge)
        end
    end
    local reason, detail = reason_of(entry, failures, status)
    entry.ways[1].verdicts.refused(r, entry.policy, "authenticate", reason, detail)
    for _, way in ipairs(entry.ways) do
        if way.hooks.sign_in and not failed_otherwise(failures, way)
            and way.hooks.sign_in(way.conf, r, failures[way]) then
            return true
        end
    end
    for _, challenge in ipairs(challenges) do
        r.response.add("WWW-Authenticate", challenge)
    end
    return r:answer(status, auth_reason(status), retry_after)
end

--- Try a method, and then those behind it.
-- @treturn boolean|nil true if the request was answered
local function try(entry, way, failures, r)
    local claims, failure = way.hooks.identify(way.conf, r)
    if claims == true then
        return true
    elseif claims then
        return admit(entry, way, claims, r)
    elseif failure then
        failures = failures or {}
        failures[way] = failure
    end
    if way.next then
        return try(entry, way.next, failures, r)
    end
    return refuse(entry, failures or NONE, r)
end

local function explain(conf, r)
    for _, entry in ipairs(conf.list) do
        if not r:exempt(entry) then
            r:note("EdgePolicy " .. entry.policy .. ": the client needs " .. titles_of(entry)
                .. "; explain does not check credentials")
            for _, way in ipairs(entry.ways) do
                if way.hooks.explain then
                    r:note("EdgePolicy " .. entry.policy .. ": " .. way.hooks.explain(way.conf))
                end
            end
        end
    end
end

--- Add the optional hooks of a method to the chains of the route.
local function join(conf, way)
    local hooks, own = way.hooks, way.conf
    conf.early = conf.early and hooks.early and hooks.early(own) or false
    if hooks.header then
        conf.header = chain(conf.header, function(r) hooks.header(own, r) end)
    end
end

--- Let a method show its own page if allow refuses a client that the method has admitted.
local function offer_forbidden_page(route, entry, way)
    route.show_forbidden = chain(route.show_forbidden, function(r)
        local claims = r[entry.policy]
        return claims and way.names[claims] and way.hooks.forbidden(way.conf, r, claims)
    end)
end

function _M.new(pdk)
    local methods, hooks = {}, {}
    local users = setmetatable({}, WEAK_KEYS) -- the names for the access log, by claims
    for name, module in pairs(METHODS) do
        methods[name] = module.new(pdk)
    end

    local function unique()
        return pdk.now() .. " " .. pdk.random() .. " " .. pdk.random()
    end

    --- A method of a later release raises an error, which closes the route.
    local function new_way(pushed, route, entry, owner)
        local name, own = next(pushed)
        local method = methods[name] or error("unknown method of authentication", 0)
        if method.build then
            method.build(own, route, entry, owner)
        end
        return {
            hooks = method, conf = own, title = METHODS[name].title, unique = unique,
            label = entry.policy .. " " .. name .. " ",
            names = method.remembers and setmetatable({}, WEAK_KEYS),
            users = method.remembers and users,
            verdicts = pdk.verdicts,
        }
    end

    function hooks.build(pushed, route, owner)
        local conf = { list = pushed.list, early = true }
        route.claims_from = route.claims_from or {}
        for _, entry in ipairs(conf.list) do
            local ways = {}
            for i, method in ipairs(entry.methods) do
                ways[i] = new_way(method, route, entry, owner)
                if i > 1 then
                    ways[i - 1].next = ways[i]
                end
                join(conf, ways[i])
                if ways[i].hooks.forbidden then
                    offer_forbidden_page(route, entry, ways[i])
                end
            end
            entry.ways, route.claims_from[entry.policy] = ways, entry.policy
            for _, heir in ipairs(entry.heirs or NONE) do
                route.claims_from[heir] = entry.policy
            end
            local first = assert(ways[1])
            conf.check = chain(conf.check, function(r)
                return not r:exempt(entry) and try(entry, first, nil, r)
            end)
        end
        return conf
    end

    function hooks.serve(r)
        local logins = {}
        for _, route in ipairs(r:routes_with_paths("authenticate")) do
            add_logins(logins, route.steps.authenticate)
        end
        return logins[1] and methods.oidc.serve(logins, r)
    end

    function hooks.early(conf)
        return conf.early
    end

    function hooks.access(conf, r)
        if r.explaining then
            return explain(conf, r)
        end
        return conf.check(r)
    end

    function hooks.header(conf, r)
        if conf.header then
            conf.header(r)
        end
    end

    return hooks
end

return _M
