--- Decides what a client may do, by its claims, the method and its address (allow.Filter). Each
-- policy must admit the request, and one of a policy's rules suffices.
local claims = require "headgate.pdk.claims"
local overrides_method = require("headgate.pdk.exceptions").overrides_method
local reasons = require "headgate.filter.allow.reasons"
local user = require "headgate.pdk.user"

local _M = {}

--- The policy above an entry whose claims it reads, or "".
local function source_of(entry, route)
    for _, above in ipairs(route.steps.authenticate and route.steps.authenticate.list or {}) do
        for _, heir in ipairs(above.heirs or {}) do
            if heir == entry.policy then
                return above.policy
            end
        end
    end
    return ""
end

--- Each policy is a check of its own. The same rules are another check for other claims.
function _M.checks(conf, route, describe)
    local texts = {}
    for i, entry in ipairs(conf.list) do
        texts[i] = describe(entry) .. source_of(entry, route)
    end
    return unpack(texts)
end

local function prepare(rule, route)
    rule.holds = rule.claims and claims.matcher(rule.claims, route)
    if rule.methods then
        rule.allowed = {}
        for _, method in ipairs(rule.methods) do
            rule.allowed[method] = true
        end
        rule.allowed.HEAD = rule.allowed.HEAD or rule.allowed.GET
    end
end

--- @treturn boolean|nil nil if the list of clients is missing
local function admits(entry, rule, r)
    if rule.allowed and (not rule.allowed[r.get("request_method")] or overrides_method(r)) then
        return false
    end
    local listed = not rule.clients or r:client_among(rule.clients)
    if not listed or not rule.holds then
        return listed
    elseif r.explaining then
        r:note("EdgePolicy " .. entry.policy .. ": the client's claims must match an allow rule, "
            .. "or it gets 403; explain does not check claims")
        return true
    end
    return rule.holds(r:claims_of(entry))
end

--- Try the rules from a position on. LuaJIT compiles short loops badly.
-- @treturn number|nil the status that refuses the request
local function refusal(entry, i, status, r)
    local rule = entry.rules[i]
    if not rule then
        return status
    end
    local admitted = admits(entry, rule, r)
    if admitted then
        return nil
    end
    return refusal(entry, i + 1, admitted == nil and 503 or status, r)
end

--- Record why no rule admits the request, and respond. A browser with a login gets a page that says
-- who is signed in, unless the route has its own error page.
local function refuse(verdicts, entry, status, r)
    r:note("EdgePolicy " .. entry.policy .. ": no rule of allow admits the request")
    local reason = status == 403 and "denied" or "unavailable"
    verdicts.refused(r, entry.policy, "allow", reason, reasons.of(entry, r),
        user.name(r:claims_of(entry)))
    local show_page = status == 403 and not (r.intercepts and r.intercepts[403])
        and r.route.show_forbidden
    return show_page and show_page(r)
        or r:answer(status, status == 403 and "forbidden" or "not-loaded")
end

local function checker(verdicts, before, entry)
    return function(r)
        if before and before(r) then
            return true
        end
        local status = not r:exempt(entry) and refusal(entry, 1, 403, r)
        if status then
            return refuse(verdicts, entry, status, r)
        end
    end
end

function _M.new(pdk)
    local hooks = { early = function() return true end }

    function hooks.build(conf, route)
        for _, entry in ipairs(conf.list) do
            for _, rule in ipairs(entry.rules) do
                prepare(rule, route)
            end
            conf.check = checker(pdk.verdicts, conf.check, entry)
        end
    end

    function hooks.access(conf, r)
        return conf.check(r)
    end

    return hooks
end

return _M
