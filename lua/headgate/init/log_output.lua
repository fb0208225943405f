--- Keeps workers from blocking on their logs. nginx writes logs synchronously, so a stalled journal or a pipe that nobody reads would
-- freeze a worker with all of its clients. This module therefore makes nginx write to a queue, which is a file in memory. A timer forwards
-- the lines from the queue to the real log. If the reader of that log is too slow, lines are dropped and counted.
--
-- An access log that is a file gets a queue only while its disk is nearly full, because nginx does not count the lines that it loses.
local descriptors = require "headgate.ffi.descriptors"
local queues = require "headgate.init.error_log" -- despite its name, it implements the queues of all logs

local _M = {}

local STDERR = 2
-- Up to this size, a write to a pipe is atomic. The lines of several workers then do not mix.
local ATOMIC_BYTES = 4096
-- A reader that accepts no data for about one second is considered stalled.
local RETRY_SECONDS = 0.01
local MAX_RETRIES = 100
-- If a queue holds more than this, lines are dropped without waiting for the reader. That limits the queue's memory.
local MAX_BACKLOG_BYTES = 4 * 1024 * 1024
-- A disk with less free space may be full before the next check, a second later.
local LOW_DISK_BYTES = 16 * 1024 * 1024
-- The search for a log's descriptor visits all descriptors, so a failed one is not repeated at once.
local SEARCH_PAUSE_SECONDS = 10

--- @treturn function function(text, backlog_bytes), which takes complete lines and the number of bytes that are still queued
function _M.writer(deps)
    -- `retries` keeps its value between calls. So once the reader has stalled, later calls drop their lines without waiting, until a write
    -- succeeds again.
    local retries = 0
    return function(text, backlog_bytes)
        local from = 1
        while from <= #text do
            local piece = text:sub(from, from + ATOMIC_BYTES - 1)
            local whole_lines = piece:match("^.*\n") -- nil if a single line is longer than the piece
            local written = deps.write(whole_lines or piece)
            if written and written > 0 then
                from = from + written
                retries = 0
            else
                local is_worth_waiting = retries < MAX_RETRIES and backlog_bytes <= MAX_BACKLOG_BYTES
                if not written or not is_worth_waiting then
                    local _, remaining_lines = text:sub(from):gsub("\n", "")
                    return deps.count_dropped(remaining_lines)
                end
                retries = retries + 1
                deps.sleep(RETRY_SECONDS)
            end
        end
    end
end

local function writer_for(deps, fd, log_name)
    return _M.writer({
        write = function(text) return descriptors.write(fd, text) end, sleep = deps.ngx.sleep,
        count_dropped = function(lines) deps.count_dropped(log_name, lines) end,
    })
end

--- Forward the lines of a diverted log, until nginx reopens its logs, the worker exits, or is_needed() returns false.
-- @tparam function|nil is_needed nil if the queue is always needed
-- @tparam function|nil on_restored is called as soon as nginx writes to the real log again
local function forward_lines(deps, log_fd, target_fd, queue_fd, is_needed, on_restored)
    local ngx = deps.ngx
    local queue = queues.new({
        path = "/proc/self/fd/" .. queue_fd,
        verbatim = true,
        yield = deps.yield,
        write = writer_for(deps, target_fd, "access"),
    })
    -- The loop must end at shutdown, or it would keep the worker alive.
    repeat
        ngx.sleep(queues.DRAIN_INTERVAL_SECONDS)
        queue:drain()
    until ngx.worker.exiting() or not descriptors.is_diverted(log_fd) or (is_needed and not is_needed())

    -- Point log_fd at the real log again, so that an exiting worker writes its last lines there directly. If nginx has reopened its logs,
    -- restore() does nothing.
    descriptors.restore(log_fd, target_fd)
    if on_restored then
        on_restored()
    end
    queue:drain() -- copy the lines that have arrived in the meantime
    descriptors.close(target_fd)
    descriptors.close(queue_fd)
end

--- Put a queue in front of every log file that is a pipe.
-- @tparam table skipped_fds a set of descriptors that look like log pipes, but must not get a queue:
--   - Descriptor 5 is in the set until its timer starts. A second call of this function would otherwise give it another queue.
--   - Descriptor 20 is in the set while the timer writes to it, because it is our own duplicate of the pipe.
local function divert_log_pipes(deps, skipped_fds)
    local ngx = deps.ngx

    local function forward_log(_, log_fd)
        local pipe_fd, queue_fd = descriptors.divert(log_fd)
        -- From here on, log_fd is the queue file and no longer a pipe, so it need not be skipped. If nginx later reuses this number for
        -- a reopened log, that log must get a new queue.
        skipped_fds[log_fd] = nil
        if not pipe_fd then
            return
        end
        skipped_fds[pipe_fd] = true
        forward_lines(deps, log_fd, pipe_fd, queue_fd, nil, function()
            if not ngx.worker.exiting() then
                divert_log_pipes(deps, skipped_fds) -- nginx has reopened its logs, so the new descriptors need queues
            end
        end)
        skipped_fds[pipe_fd] = nil
    end

    for _, log_fd in ipairs(descriptors.log_pipes()) do
        if not skipped_fds[log_fd] then
            skipped_fds[log_fd] = true
            descriptors.set_nonblocking(log_fd)
            deps.later(0, forward_log, log_fd)
        end
    end
end

local function watch_disk(deps, path)
    local ngx = deps.ngx
    local is_forwarding = false
    local pause_seconds = 0

    local function is_disk_low()
        local _, available_bytes = deps.free_space(path)
        return available_bytes < LOW_DISK_BYTES
    end

    local function check(is_exiting)
        pause_seconds = pause_seconds - 1
        if is_exiting or is_forwarding or pause_seconds > 0 or not is_disk_low() then
            return
        end
        local log_fd = descriptors.log_file(path)
        local file_fd, queue_fd
        if log_fd then
            file_fd, queue_fd = descriptors.divert(log_fd)
        end
        if not file_fd then
            pause_seconds = SEARCH_PAUSE_SECONDS
            return
        end
        is_forwarding = true
        forward_lines(deps, log_fd, file_fd, queue_fd, is_disk_low)
        is_forwarding = false
    end
    ngx.timer.every(1, check)
end

--- Call this when a worker starts.
function _M.start(deps)
    -- The non-blocking flag belongs to the open file, which the master and all workers share. So this call protects their writes to stderr
    -- too.
    descriptors.set_nonblocking(STDERR)
    divert_log_pipes(deps, {})
    if deps.access_log_file then
        watch_disk(deps, deps.access_log_file)
    end
    -- All workers share the error log's queue, so only worker 0 drains it. After a reload, the new worker 0 continues at the same position.
    if deps.error_queue and deps.ngx.worker.id() == 0 then
        local queue = queues.new({
            path = deps.error_queue, write = writer_for(deps, STDERR, "error"), yield = deps.yield,
        })
        deps.ngx.timer.every(queues.DRAIN_INTERVAL_SECONDS, function() queue:drain() end)
    end
end

return _M
