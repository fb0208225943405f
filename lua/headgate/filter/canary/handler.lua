--- Sends some requests of a route to canary backends (canary.Filter in Go). A sticky session decides first, then a header or cookie, and
-- then a random draw by weight. Only the upstream changes, so all other filters of the route still apply.
--
-- conf.session names the main backend's sticky cookie. Each canary in conf.list has these fields:
--   upstream        the ID of its backend; r:upstream(id) is nil while that has no endpoints
--   source          its Kubernetes object, as an array that begins with kind, namespace and name
--   weight, total   its share of the traffic is weight / total
--   header, cookie  the names of the header and the cookie with which a client can choose it
--   value, pattern  the exact value or the regex that the header must match; without them, the header must be "always" or "never"
--   session         the name of its sticky cookie
--   mark            a tag in the value of its sticky cookie; nil without sticky sessions. The canary and the main backend may use
--                   the same cookie name, so only the mark shows whose session it is.
local text = require "headgate.pdk.text"

local format, max = string.format, math.max
local header_variable, in_place = text.header_variable, text.in_place

local _M = {}

local CHOICES_BY_VALUE = { always = true, never = false }

-- Prepare the draw by weight, once per configuration. Canaries with 10% and 20% get the intervals [0, 0.1) and [0.1, 0.3).
-- Each request draws a random number below conf.draw_limit. If that is in no interval, as 0.5 is, the main backend gets the request.
local function build(conf)
    local sum = 0
    for _, canary in ipairs(conf.list) do
        canary.interval_start = sum
        sum = sum + canary.weight / canary.total
        canary.interval_end = sum
        canary.header_variable = canary.header and header_variable(canary.header)
        canary.cookie_variable = canary.cookie and "cookie_" .. canary.cookie
        canary.session_variable = canary.session and "cookie_" .. canary.session
    end
    conf.draw_limit = max(sum, 1) -- shares that add up to more than 100% are scaled down
    conf.session_variable = conf.session and "cookie_" .. conf.session
end

local function explain(conf, r, chosen, reason)
    for _, canary in ipairs(conf.list) do
        local namespace, name = canary.source[2], canary.source[3]
        local percent = 100 * (canary.interval_end - canary.interval_start) / conf.draw_limit
        local outcome = "does not get this request"
        if canary == chosen then
            outcome = "gets this request by " .. reason
        end
        r:note(format("canary %s/%s has a weight of %g %%, and %s", namespace, name, percent, outcome))
    end
end

--- A regex error fails the request, because it is then unknown which backend should get it.
local function matches(r, header, pattern)
    local found, _, err = r.re.find(header, pattern, "jo")
    if err then
        r:fail("regex-failed", "canary-by-header-pattern cannot be run: " .. err)
    end
    return found
end

function _M.new(pdk)
    local get_variable = pdk.get
    local cookie_mark = pdk.builtin.cookie_mark
    local is_legacy_cookie_for = pdk.builtin.cookie_is_for

    local function get(name)
        return get_variable(name, in_place)
    end

    --- The header takes precedence over the cookie.
    -- @treturn boolean|nil true selects the canary, false excludes it, nil leaves it to the weight
    local function client_choice(canary, r)
        local header = canary.header_variable and get(canary.header_variable)
        if header then
            if canary.value or canary.pattern then
                if header == canary.value then
                    return true, "header"
                end
                if canary.pattern and matches(r, header, canary.pattern) then
                    return true, "header"
                end
            elseif CHOICES_BY_VALUE[header] ~= nil then
                return CHOICES_BY_VALUE[header], "header"
            end
        end
        if canary.cookie_variable then
            return CHOICES_BY_VALUE[get(canary.cookie_variable) or ""], "cookie"
        end
        return nil
    end

    --- Report whether a sticky cookie was issued for this canary. There are two formats:
    --   - A cookie from this gateway contains the canary's mark.
    --   - A cookie that a client has kept from ingress-nginx ends with "|" and a hash of the canary's backend.
    local function session_began_on(canary, r, cookie_value)
        local upstream = r:upstream(canary.upstream)
        if not upstream then
            return false
        end
        local has_mark = canary.mark and cookie_mark(cookie_value) == canary.mark
        return has_mark or is_legacy_cookie_for(upstream, cookie_value)
    end

    local function stays_on_main(conf, r)
        local cookie_value = conf.session_variable and get(conf.session_variable) or ""
        if cookie_value == "" or cookie_mark(cookie_value) then -- there is no session, or the mark shows that it is a canary's session
            return false
        end
        -- A cookie without a mark can still belong to a canary if ingress-nginx issued it. Only such cookies contain "|".
        if cookie_value:find("|", 1, true) then
            for i = 1, #conf.list do
                if session_began_on(conf.list[i], r, cookie_value) then
                    return false
                end
            end
        end
        return r:upstream(r.route.backend or "")
    end

    local function pick_canary(conf, r)
        if stays_on_main(conf, r) then
            return nil
        end
        local list = conf.list
        local drawn_number = pdk.builtin.draw_backend() * conf.draw_limit
        local opted_in_canary, opt_in_source, drawn_canary
        for i = 1, #list do
            local canary = list[i]
            if r:upstream(canary.upstream) then
                if canary.mark and session_began_on(canary, r, get(canary.session_variable) or "") then
                    return canary, "its sticky session"
                end
                local choice, source = client_choice(canary, r)
                local was_drawn = drawn_number >= canary.interval_start and drawn_number < canary.interval_end
                if choice and not opted_in_canary then
                    opted_in_canary, opt_in_source = canary, source
                elseif choice == nil and was_drawn then
                    drawn_canary = canary
                end
            end
        end
        if opted_in_canary then
            return opted_in_canary, opt_in_source
        end
        return drawn_canary, "chance"
    end

    local function choose(conf, r)
        local canary, reason = pick_canary(conf, r)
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
