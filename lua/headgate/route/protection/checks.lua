--- Says what the checks of a route are, so that those of two routes can be compared. They are a set
-- of texts, one for each check that a request must pass.
local concat, find, format, sort = table.concat, string.find, string.format, table.sort
local ipairs, pairs, tostring, type = ipairs, pairs, tostring, type

local _M = {}

local NONE = {}
local CLOSED = { closed = true }
-- Stands for closings and the bans of snippets. They depend on the path, so they are run on it.
local BANS = "bans"

--- Write a pushed value so that equal ones give equal texts.
-- @tparam table ignored set of the fields that do not change who is admitted
local function text(value, ignored)
    if type(value) ~= "table" then
        return format("%q", tostring(value))
    end
    local parts = {}
    for key, inner in pairs(value) do
        parts[#parts + 1] = not ignored[key] and key .. "=" .. text(inner, ignored) or nil
    end
    sort(parts)
    return "{" .. concat(parts, ",") .. "}"
end

--- Make the function of a kind that is one check, whatever some of its fields hold.
local function ignoring(...)
    local ignored = {}
    for _, field in ipairs({ ... }) do
        ignored[field] = true
    end
    return function(conf) return text(conf, ignored) end
end

local function no_check() end

local password = ignoring("realm", "namespace")
local server = ignoring("timeoutMs", "keepalive", "cache", "signIn", "alwaysCookie")
local call = ignoring("path", "profile")

local function auth(conf, route)
    local first = conf.password and password(conf.password)
    local second = conf.external and server(conf.external)
    for _, variable in ipairs({ "${namespace}", "${ingress_name}", "${service_" }) do
        if second and find(second, variable, 1, true) then
            second = second .. text(route.source, NONE)
        end
    end
    if not conf.any then
        return first or second, first and second
    end
    local rules = route.steps.rules or NONE
    return text({
        first, second, byAddress = conf.byAddress, clients = route.clients,
        lists = rules.restricts and rules.id or nil,
    }, NONE)
end

local function ext_authz(conf, route)
    local texts = {}
    for i, check in ipairs(conf.checks) do
        -- The server sees the headers that were set before it is asked.
        local edits = check.after > 0 and route.steps.request_headers or NONE
        texts[i] = call(check) .. (edits.id or "")
    end
    return unpack(texts)
end

-- For each kind of step, function(conf, route) gives the texts of its checks. A kind that is not
-- listed is one check, which is the same only where all its settings are.
local KINDS = {
    auth = auth, ext_authz = ext_authz,
    client_certificate = ignoring("errorPage", "pass"),
    limits = ignoring("zone", "rateStatus", "inFlightStatus"),
    rules = no_check, -- see BANS

    canary = no_check, cors = no_check, delivery = no_check, error_pages = no_check,
    mirror = no_check, new_trace = no_check, redirect = no_check, request_headers = no_check,
    response_headers = no_check, response_rewrite = no_check, rewrite = no_check,
}
local unlisted = ignoring()

-- Routes with the same checks share one set.
local known = setmetatable({}, { __mode = "v" })

--- Make the set for a pushed route. Its steps must not have been prepared yet.
-- @treturn table|nil nil if it has no check
function _M.build(route)
    local steps, set, all = route.steps or NONE, {}, {}
    for kind, conf in pairs(steps) do
        for _, check in ipairs({ (KINDS[kind] or unlisted)(conf, route) }) do
            all[#all + 1] = kind .. " " .. check
        end
    end
    all[#all + 1] = not (steps.auth or NONE).any and route.clients or nil
    all[#all + 1] = (route.closings or (steps.rules or NONE).restricts) and BANS or nil
    if #all == 0 then
        return nil
    end
    sort(all)
    for _, check in ipairs(all) do
        set[check] = true
    end
    local name = concat(all, "\n")
    set = known[name] or set
    known[name] = set
    return set
end

--- The checks of a route of the router. One that is closed has a check that nobody passes.
function _M.of(route)
    return route.unavailable == true and CLOSED or route.checks or NONE
end

--- Does a set have bans, which cover() leaves out?
function _M.has_bans(set)
    return set[BANS] == true
end

--- Has a request that passed one set of checks passed the other one, too?
function _M.cover(passed, wanted)
    for check in pairs(wanted) do
        if not passed[check] and check ~= BANS then
            return false
        end
    end
    return true
end

return _M
