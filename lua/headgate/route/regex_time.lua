--- Bounds the time that one request spends in regexes, while the worker serves nobody else.
-- A short subject is first tried with so few steps that even the most expensive ones end soon. If
-- they do not suffice, or the subject is long, the run is watched: callouts read the clock, and end
-- it when the time is used up.
local cache = require "headgate.route.regex_cache"
local pcre = require "headgate.ffi.pcre"
local shape_of = require("headgate.route.regex_shape").of

local find, floor, format = string.find, math.floor, string.format
local NO_MATCH, STOPPED = pcre.NO_MATCH, pcre.STOPPED

local _M = {}

-- Milliseconds by the cheap clock, which also counts waiting for a core.
local SUSPECT_MS = 1
-- Milliseconds of CPU time after that. With an unwatched run at each end, the sum stays below 20.
local MOST_MS = 10
local TOO_SLOW = "the regular expressions took more than " .. MOST_MS .. " ms for one request"
local TOO_MANY_STEPS = "a regular expression took too many steps for one request; "
    .. "anchor it, or write [^/]* in place of .*"
local ERRORS = {
    [STOPPED] = TOO_SLOW,
    [pcre.MATCH_LIMIT] = TOO_MANY_STEPS, [pcre.MATCH_LIMIT_2] = TOO_MANY_STEPS,
}

-- The longest subject of an unwatched run, and how many bytes it may compare: 3 ms at 2 ns each.
local SHORT, MOST_BYTES = 256, 1500000
-- Without its JIT, PCRE recurses on the worker's stack.
local DEPTH = "(*LIMIT_RECURSION=4000)"

--- The steps for each starting point. In one step, each repeat may scan the whole subject.
local function steps(pattern, options, shape)
    local starts = (shape.anchored or find(options, "a", 1, true)) and 1 or SHORT
    return floor(MOST_BYTES / (starts * ((shape.repeats + 1) * SHORT + #pattern)))
end

--- @tparam table o pcre: function(go_on), see pcre.lua; data: function(subject) gives its bytes;
--   place: see handover.lua; clocks: see stall.lua
-- @treturn table run(subject, pattern, options) gives the compiled regex with its captures and
--   their number; or nil, and an error unless there only is no match. timed(phase) wraps the first
--   phase of a request; restart() gives the current one its whole time again
function _M.new(o)
    local data_of, place, wall, cpu = o.data, o.place, o.clocks.wall, o.clocks.cpu
    -- Of one request: while it waits for something, others run, and it starts anew.
    local request, elapsed, computed = 0, 0, 0
    -- The last readings of the clocks.
    local wall_read, cpu_read = 0, 0

    local function start()
        wall_read = wall()
        if elapsed >= SUSPECT_MS then
            cpu_read = cpu()
        end
    end

    --- Count the time since the last reading.
    local function count(now)
        local suspect = elapsed >= SUSPECT_MS
        elapsed, wall_read = elapsed + now - wall_read, now
        if elapsed >= SUSPECT_MS then
            local before = cpu_read
            cpu_read = cpu()
            computed = computed + (suspect and cpu_read - before or 0)
        end
    end

    local library = o.pcre(function()
        local now = wall()
        if now - wall_read >= SUSPECT_MS then -- the CPU clock is a system call
            count(now)
        end
        return computed < MOST_MS
    end)

    -- Compiling is not counted: it happens once, and must not fail a request after a change.
    local entry_of = cache.new(function(pattern, options)
        local shape = shape_of(pattern)
        local limit = shape and steps(pattern, options, shape) or 0
        return {
            limited = limit > 0
                and library.compile(format("(*LIMIT_MATCH=%d)", limit) .. pattern, options),
        }
    end, wall)

    local function watched(entry, pattern, options)
        if not entry.watched and not entry.err then
            local shape = shape_of(pattern)
            entry.watched, entry.err = library.compile(
                DEPTH .. (shape and shape.watched or pattern), shape and options or options .. "C")
        end
        return entry.watched
    end

    local function timed_run(run, regex, subject)
        start()
        local result = run(regex, data_of(subject), #subject)
        count(wall())
        return result
    end

    local self = {}

    function self.run(subject, pattern, options)
        local at = place()
        if request ~= at then
            request, elapsed, computed = at, 0, 0
        elseif computed >= MOST_MS then
            return nil, TOO_SLOW
        end
        local entry = entry_of(pattern, options)
        local regex = #subject <= SHORT and entry.limited
        local result = regex and timed_run(library.run, regex, subject)
        if not result or result < NO_MATCH then
            regex = watched(entry, pattern, options)
            if not regex then
                return nil, entry.err
            end
            result = timed_run(library.watch, regex, subject)
        end
        if result > 0 then
            return regex, result
        elseif result == NO_MATCH then
            return nil
        end
        return nil, ERRORS[result] or "pcre_exec() failed: " .. result
    end

    function self.restart()
        request = 0
    end

    function self.timed(phase)
        return function(scheme)
            self.restart() -- the next request often has the place of the last
            return phase(scheme)
        end
    end

    return self
end

return _M
