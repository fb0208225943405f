--- Sends some requests of a route to canaries (canary.Filter): by sticky session, then by header
-- and cookie, then by weight. Only the upstream changes, so all other filters of the route apply.
local text = require "headgate.pdk.text"

local format, max = string.format, math.max
local header_variable, in_place = text.header_variable, text.in_place

local _M = {}

local WORDS = { always = true, never = false }

local function build(conf)
    local sum = 0
    for _, canary in ipairs(conf.list) do
        canary.from = sum
        sum = sum + canary.weight / canary.total
        canary.to = sum
        canary.header_variable = canary.header and header_variable(canary.header)
        canary.cookie_variable = canary.cookie and "cookie_" .. canary.cookie
        canary.session_variable = canary.session and "cookie_" .. canary.session
    end
    conf.range = max(sum, 1)
    conf.session_variable = conf.session and "cookie_" .. conf.session
end

local function explain(conf, r, chosen, reason)
    for _, canary in ipairs(conf.list) do
        local source = canary.source
        r:note(format("canary %s/%s has a weight of %g %%, and %s", source[2], source[3],
            100 * (canary.to - canary.from) / conf.range,
            canary == chosen and "gets this request by " .. reason or "does not get this request"))
    end
end

--- An error ends the request, which might have been meant for the canary.
local function matches(r, header, pattern)
    local found, _, err = r.re.find(header, pattern, "jo")
    if err then
        r:fail("regex-failed", "canary-by-header-pattern cannot be run: " .. err)
    end
    return found
end

function _M.new(pdk)
    local read, mark_of, is_for = pdk.get, pdk.builtin.cookie_mark, pdk.builtin.cookie_is_for

    local function get(name)
        return read(name, in_place)
    end

    --- @treturn boolean|nil true selects the canary, false excludes it, nil leaves it to the weight
    -- @treturn string|nil what decided
    local function asked_for(canary, r)
        local header = canary.header_variable and get(canary.header_variable)
        if header then
            if canary.value or canary.pattern then
                if header == canary.value
                    or canary.pattern and matches(r, header, canary.pattern) then
                    return true, "header"
                end
            elseif WORDS[header] ~= nil then
                return WORDS[header], "header"
            end
        end
        if canary.cookie_variable then
            return WORDS[get(canary.cookie_variable) or ""], "cookie"
        end
        return nil
    end

    --- A session that began on a canary has its mark, or ingress-nginx's hash of its backend.
    local function began_on(canary, r, session)
        local upstream = r:upstream(canary.upstream)
        return upstream and (canary.mark and mark_of(session) == canary.mark
            or is_for(upstream, session))
    end

    local function stays_on_main(conf, r)
        local session = conf.session_variable and get(conf.session_variable) or ""
        if session == "" or mark_of(session) then
            return false
        end
        for i = 1, session:find("|", 1, true) and #conf.list or 0 do
            if began_on(conf.list[i], r, session) then
                return false
            end
        end
        return r:upstream(r.route.backend or "")
    end

    local function pick(conf, r)
        if stays_on_main(conf, r) then
            return nil
        end
        local list, lot = conf.list, pdk.random() * conf.range
        local asked, reason, drawn
        for i = 1, #list do
            local canary = list[i]
            if r:upstream(canary.upstream) then
                if canary.mark and began_on(canary, r, get(canary.session_variable) or "") then
                    return canary, "its sticky session"
                end
                local wanted, by = asked_for(canary, r)
                if wanted and not asked then
                    asked, reason = canary, by
                elseif wanted == nil and lot >= canary.from and lot < canary.to then
                    drawn = canary
                end
            end
        end
        return asked or drawn, reason or "chance"
    end

    local function choose(conf, r)
        local canary, reason = pick(conf, r)
        if r.explaining then
            explain(conf, r, canary, reason)
        elseif canary then
            r:count_as(canary)
        end
        if canary then
            r.backend = canary.upstream
        end
    end

    return { build = build, choose = choose, early = function() return true end }
end

return _M
