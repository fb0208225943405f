--- Limits the time that one request may spend in regexes, because a running regex blocks the whole nginx worker.
--
-- A short subject is first matched with a step limit so low that even the most expensive steps finish quickly. If the match hits that
-- limit, or if the subject is long, the match is "watched": PCRE callouts read the clock, and abort the match when the time is used up.
--
-- The "shape" of a pattern is the result of analyzing it: whether it is anchored, how many repeats such as * and + it has, and a copy
-- of the pattern with callouts inserted.
local cache = require "headgate.route.regex_cache"
local pcre = require "headgate.ffi.pcre"
local shape_of = require("headgate.route.regex_shape").of

local find, floor, format = string.find, math.floor, string.format
local NO_MATCH, STOPPED = pcre.NO_MATCH, pcre.STOPPED

local _M = {}

-- We first measure wall-clock time, which is cheap to read but includes waiting for a CPU. After this long, we also measure CPU time.
local CPU_CLOCK_AFTER_MS = 1
-- The budget of CPU time from then on. Even with an unwatched match at the start and at the end, the total stays below 20 ms.
local MAX_CPU_MS = 10
local TOO_SLOW = "the regular expressions took more than " .. MAX_CPU_MS .. " ms for one request"
local TOO_MANY_STEPS = "a regular expression took too many steps for one request; "
    .. "anchor it, or write [^/]* in place of .*"
local ERRORS = {
    [STOPPED] = TOO_SLOW,
    [pcre.PCRE_MATCH_LIMIT] = TOO_MANY_STEPS, [pcre.PCRE2_MATCH_LIMIT] = TOO_MANY_STEPS,
}

-- The longest subject of an unwatched match.
local SHORT_SUBJECT = 256
-- The number of bytes that an unwatched match may compare: 3 ms at 2 ns per byte.
local MAX_COMPARED_BYTES = 1500000
-- Without its JIT, PCRE recurses on the worker's stack.
local RECURSION_LIMIT = "(*LIMIT_RECURSION=4000)"

--- Compute the match limit, which PCRE applies per starting position. In one step, each repeat may scan the whole subject.
-- shape.repeats is the number of repeats. An anchored pattern, or the option "a", has only one starting position.
local function match_limit(pattern, options, shape)
    local anchored = shape.anchored or find(options, "a", 1, true)
    local starts = anchored and 1 or SHORT_SUBJECT
    local bytes_per_step = (shape.repeats + 1) * SHORT_SUBJECT + #pattern
    return floor(MAX_COMPARED_BYTES / (starts * bytes_per_step))
end

--- @tparam table deps
--   pcre    creates the regex engine from a callback, which returns false to abort a match; see ffi/pcre.lua
--   data    returns the pointer to the bytes of a subject
--   place   returns a key that identifies the current request
--   clocks  has the functions wall() and cpu(), which return milliseconds
-- @treturn table with these functions:
--   run(subject, pattern, options)  returns the compiled regex, which holds the captures, and the number of captures.
--                                   It returns nil if there is no match, and nil and a message after an error.
--   timed(phase)                    wraps the first phase of a request, so that each request starts with a full budget
--   restart()                       resets the budget of the current request
function _M.new(deps)
    local data_of = deps.data
    local request_key = deps.place
    local wall, cpu = deps.clocks.wall, deps.clocks.cpu
    -- We track only the request that last ran a regex. If it yields and another request runs a regex, its budget starts again.
    local current_request = 0 -- the request's key, or 0 for none
    local elapsed, cpu_used = 0, 0 -- its milliseconds in regexes, by the wall clock and by the CPU clock
    -- The last readings of the clocks.
    local wall_read, cpu_read = 0, 0

    local function read_clocks()
        wall_read = wall()
        if elapsed >= CPU_CLOCK_AFTER_MS then
            cpu_read = cpu()
        end
    end

    --- Count the time since the last reading.
    local function add_elapsed(now)
        local was_measuring_cpu = elapsed >= CPU_CLOCK_AFTER_MS
        elapsed = elapsed + now - wall_read
        wall_read = now
        if elapsed >= CPU_CLOCK_AFTER_MS then
            local before = cpu_read
            cpu_read = cpu()
            if was_measuring_cpu then
                cpu_used = cpu_used + (cpu_read - before)
            end
        end
    end

    -- PCRE calls this function at each callout of a watched match. Returning false aborts the match.
    local engine = deps.pcre(function()
        local now = wall()
        if now - wall_read >= CPU_CLOCK_AFTER_MS then -- the CPU clock is a system call
            add_elapsed(now)
        end
        return cpu_used < MAX_CPU_MS
    end)

    -- A cache entry holds up to two compiled forms of a pattern: `limited` has the low step limit, and `watched` has callouts.
    -- A pattern that shape_of cannot analyze is always watched.
    -- Compiling does not count towards the time budget: it happens once, and must not fail a request after a change.
    local get_compiled = cache.new(function(pattern, options)
        local shape = shape_of(pattern)
        local limit = shape and match_limit(pattern, options, shape) or 0
        return {
            limited = limit > 0
                and engine.compile(format("(*LIMIT_MATCH=%d)", limit) .. pattern, options),
        }
    end, wall)

    local function compile_watched(entry, pattern, options)
        if not entry.watched and not entry.err then
            local shape = shape_of(pattern)
            if shape then
                pattern = shape.watched -- has callouts only where they are needed
            else
                options = options .. "C" -- puts a callout before every item
            end
            entry.watched, entry.err = engine.compile(RECURSION_LIMIT .. pattern, options)
        end
        return entry.watched
    end

    local function timed_run(run, regex, subject)
        read_clocks()
        local result = run(regex, data_of(subject), #subject)
        add_elapsed(wall())
        return result
    end

    local self = {}

    function self.run(subject, pattern, options)
        local key = request_key()
        if current_request ~= key then
            current_request = key
            elapsed, cpu_used = 0, 0
        elseif cpu_used >= MAX_CPU_MS then
            return nil, TOO_SLOW
        end
        local entry = get_compiled(pattern, options)
        local regex = #subject <= SHORT_SUBJECT and entry.limited
        local result = regex and timed_run(engine.run, regex, subject)
        -- Results below NO_MATCH are errors, such as hitting the step limit. Then, or if there was no first try, run a watched match.
        if not result or result < NO_MATCH then
            regex = compile_watched(entry, pattern, options)
            if not regex then
                return nil, entry.err
            end
            result = timed_run(engine.run_interruptible, regex, subject)
        end
        if result > 0 then
            return regex, result
        elseif result == NO_MATCH then
            return nil
        end
        return nil, ERRORS[result] or "pcre_exec() failed: " .. result
    end

    function self.restart()
        current_request = 0
    end

    function self.timed(phase)
        return function(scheme)
            self.restart() -- a new request often reuses the key of the previous request
            return phase(scheme)
        end
    end

    return self
end

return _M
