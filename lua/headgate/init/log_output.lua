--- Keeps workers from blocking on their logs. nginx writes logs synchronously, so a stalled journal
-- or a pipe that nobody reads would freeze a worker with all of its clients. Here nginx writes to
-- in-memory queues instead (error_log.lua). Timers forward the lines to the real log. If its reader is too slow,
-- lines are dropped and counted.
--
-- A queue is a file in memory. queue:drain() passes its new lines to the queue's `write` function, and is called every queues.SECONDS.
local descriptors = require "headgate.ffi.descriptors"
local queues = require "headgate.init.error_log"

local _M = {}

local STDERR = 2
-- Up to this size, a write to a pipe is atomic. The lines of several workers then do not mix.
local ATOMIC_BYTES = 4096
-- A reader that accepts no data for about one second is considered stalled.
local RETRY_SECONDS = 0.01
local RETRIES = 100
-- If a queue holds more than this, lines are dropped without waiting for the reader. That limits the queue's memory.
local MAX_BACKLOG_BYTES = 4 * 1024 * 1024

--- Create the function that writes the lines of a queue to the real log.
-- @tparam table deps
--   write: function(text), a non-blocking write; returns the number of bytes written, or nil after an error
--   sleep: function(seconds)
--   dropped: function(lines), counts lost lines
-- @treturn function function(text, backlog), which takes complete lines and the number of bytes that are still queued
function _M.writer(deps)
    -- The count persists across calls. Once the reader has stalled, lines are dropped at once until a write succeeds again.
    local retries = 0
    return function(text, backlog)
        local from = 1
        while from <= #text do
            local piece = text:sub(from, from + ATOMIC_BYTES - 1)
            -- End the piece at its last complete line, if it has one.
            local written = deps.write(piece:match("^.*\n") or piece)
            if written and written > 0 then
                from = from + written
                retries = 0
            elseif written and retries < RETRIES and backlog <= MAX_BACKLOG_BYTES then -- the pipe is full, so wait
                retries = retries + 1
                deps.sleep(RETRY_SECONDS)
            else
                local _, lines = text:sub(from):gsub("\n", "") -- counts the remaining lines
                return deps.dropped(lines)
            end
        end
    end
end

-- Create a writer for a file descriptor. log_name is "access" or "error", and labels the count of dropped lines.
local function writer_for(deps, fd, log_name)
    return _M.writer({
        write = function(text) return descriptors.write(fd, text) end, sleep = deps.ngx.sleep,
        dropped = function(lines) deps.dropped(log_name, lines) end,
    })
end

--- Put a queue in front of every log file that is a pipe.
-- @tparam table handled_fds the set of file descriptors to skip, because this module has opened them or is about to divert them
local function queue_pipes(deps, handled_fds)
    local ngx = deps.ngx

    -- Redirect fd to an in-memory file, and keep copying that file to the original pipe. Runs in a timer.
    local function forward(_, fd)
        -- divert() returns new descriptors for the original pipe and for the in-memory file.
        local pipe, file = descriptors.divert(fd)
        handled_fds[fd] = nil -- If nginx reopens its logs, this number may be a new pipe, which must then be handled again.
        if not pipe then
            return
        end
        handled_fds[pipe] = true
        local queue = queues.new({
            path = "/proc/self/fd/" .. file,
            verbatim = true, -- Copy the lines unchanged. Only the lines of the error log are cleaned up.
            yield = deps.yield,
            write = writer_for(deps, pipe, "access"),
        })
        repeat
            ngx.sleep(queues.SECONDS)
            queue:drain()
        until ngx.worker.exiting() or not descriptors.is_diverted(fd)
        -- The loop must end at shutdown, or it would keep the worker alive. From here on, nginx writes directly to the pipe again.
        descriptors.restore(fd, pipe)
        if not ngx.worker.exiting() then
            queue_pipes(deps, handled_fds) -- nginx has reopened its logs
        end
        queue:drain()
        handled_fds[pipe] = nil
        descriptors.close(pipe)
        descriptors.close(file)
    end

    for _, fd in ipairs(descriptors.log_pipes()) do
        if not handled_fds[fd] then
            handled_fds[fd] = true
            descriptors.set_nonblocking(fd)
            deps.later(0, forward, fd)
        end
    end
end

--- Call this when a worker starts.
-- @tparam table deps
--   ngx: the nginx API
--   yield: lets other requests run
--   error_queue: the path of the error log's queue, or nil
--   dropped: function(log, lines), counts the lost lines of the log "error" or "access"
--   later: function(delay, callback, ...), starts a timer (shared/timers.lua)
function _M.start(deps)
    -- The master and the other workers share the non-blocking flag of stderr, so their messages cannot block either.
    descriptors.set_nonblocking(STDERR)
    queue_pipes(deps, {})
    -- All workers share the error log's queue, so only worker 0 drains it. After a reload, the new worker 0 continues at the same position.
    if deps.error_queue and deps.ngx.worker.id() == 0 then
        local queue = queues.new({
            path = deps.error_queue, write = writer_for(deps, STDERR, "error"), yield = deps.yield,
        })
        deps.ngx.timer.every(queues.SECONDS, function() queue:drain() end)
    end
end

return _M
