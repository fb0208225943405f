--- Bounds the time that one request spends in the regexes of tenants. PCRE's match limit bounds a
-- single run, but a host may have thousands of patterns, and the worker serves nobody meanwhile.
local _M = {}

-- Milliseconds by the cheap clock, which also counts compiling and waiting for a core.
local SUSPECT_MS = 1
-- Milliseconds of CPU time in the runs after that.
local MOST_MS = 20
local TOO_SLOW = "the regular expressions took more than " .. MOST_MS .. " ms for one request"

--- @tparam table o re: ngx.re; place: see handover.lua; clocks: see stall.lua
-- @treturn table find and match, as those of ngx.re with the option "o", which fail once the time
--   is used up; timed(phase) wraps the first phase of a request
function _M.new(o)
    local re, place, wall, cpu = o.re, o.place, o.clocks.wall, o.clocks.cpu
    -- Of one request: while it waits for something, others run, and it starts anew.
    local request, elapsed, computed = 0, 0, 0

    --- @treturn number|nil a reading of the clock, for finish; nil if the time is used up
    local function start(pattern, options)
        local at = place()
        if request ~= at then
            request, elapsed, computed = at, 0, 0
        end
        local now
        if elapsed < SUSPECT_MS then
            now = wall()
        elseif computed < MOST_MS then
            -- Compiling happens once, and must not fail the first request after a change.
            re.find("", pattern, options)
            now = cpu()
        end
        return now
    end

    local function finish(started)
        if elapsed < SUSPECT_MS then
            elapsed = elapsed + wall() - started
        else
            computed = computed + cpu() - started
        end
    end

    local self = {}

    function self.find(subject, pattern, options)
        local started = start(pattern, options)
        if not started then
            return nil, nil, TOO_SLOW
        end
        local from, to, err = re.find(subject, pattern, options)
        finish(started)
        return from, to, err
    end

    function self.match(subject, pattern, options)
        local started = start(pattern, options)
        if not started then
            return nil, TOO_SLOW
        end
        local groups, err = re.match(subject, pattern, options)
        finish(started)
        return groups, err
    end

    function self.timed(phase)
        return function(scheme)
            request = 0 -- the next request often has the place of the last
            return phase(scheme)
        end
    end

    return self
end

return _M
