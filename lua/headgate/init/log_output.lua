--- Keeps workers from blocking on their logs. nginx writes logs synchronously, so a stalled journal
-- or a pipe that nobody reads would freeze a worker with all of its clients. Here nginx writes to
-- queues in memory instead (error_log.lua). Timers pass the lines on, and drop and count those
-- that the reader does not take.
local descriptors = require "headgate.ffi.descriptors"
local queues = require "headgate.init.error_log"

local _M = {}

local STDERR = 2
-- Up to this size, a write to a pipe is atomic. The lines of several workers then do not mix.
local ATOMIC_BYTES = 4096
-- A reader that takes nothing for about a second counts as stalled.
local RETRY_SECONDS, RETRIES = 0.01, 100
-- With more than this in a queue, nobody waits for the reader. That bounds the queue's memory.
local MAX_BACKLOG_BYTES = 4 * 1024 * 1024

--- Make the function that writes the lines of a queue.
-- @tparam table o write: function(text), see descriptors.write; sleep: function(seconds); dropped:
--   function(lines) counts lost lines
-- @treturn function function(text, backlog): whole lines, and the bytes that wait behind them
function _M.writer(o)
    local retries = 0
    return function(text, backlog)
        local from = 1
        while from <= #text do
            local piece = text:sub(from, from + ATOMIC_BYTES - 1)
            local written = o.write(piece:match("^.*\n") or piece)
            if written and written > 0 then
                from = from + written
                retries = 0
            elseif written and retries < RETRIES and backlog <= MAX_BACKLOG_BYTES then
                retries = retries + 1
                o.sleep(RETRY_SECONDS)
            else
                local _, lines = text:sub(from):gsub("\n", "")
                return o.dropped(lines)
            end
        end
    end
end

local function writer_for(o, fd, log)
    return _M.writer({
        write = function(text) return descriptors.write(fd, text) end, sleep = o.ngx.sleep,
        dropped = function(lines) o.dropped(log, lines) end,
    })
end

--- Put a queue in front of every log file that is a pipe.
-- @tparam table own the set of descriptors that this module has opened
local function queue_pipes(o, own)
    local ngx = o.ngx

    local function forward(_, fd)
        local pipe, file = descriptors.divert(fd)
        own[fd] = nil
        if not pipe then
            return
        end
        own[pipe] = true
        local queue = queues.new({
            path = "/proc/self/fd/" .. file, verbatim = true, yield = o.yield,
            write = writer_for(o, pipe, "access"),
        })
        repeat
            ngx.sleep(queues.SECONDS)
            queue:drain()
        until ngx.worker.exiting() or not descriptors.is_diverted(fd)
        -- This loop would keep an old worker alive. nginx writes that worker's last lines itself.
        descriptors.restore(fd, pipe)
        if not ngx.worker.exiting() then
            queue_pipes(o, own) -- nginx has reopened its logs
        end
        queue:drain()
        own[pipe] = nil
        descriptors.close(pipe)
        descriptors.close(file)
    end

    for _, fd in ipairs(descriptors.log_pipes()) do
        if not own[fd] then
            own[fd] = true
            descriptors.never_block(fd)
            o.later(0, forward, fd)
        end
    end
end

--- Call this when a worker starts.
-- @tparam table o ngx; yield: lets others run; error_queue: its path, or nil; dropped:
--   function(log, lines) counts the lost lines of the log "error" or "access"; later: see
--   shared/timers.lua
function _M.start(o)
    -- The master and the other workers share this flag, so their own messages cannot block either.
    descriptors.never_block(STDERR)
    queue_pipes(o, {})
    -- One worker is enough. After a reload, its successor continues where it stopped.
    if o.error_queue and o.ngx.worker.id() == 0 then
        local queue = queues.new({
            path = o.error_queue, write = writer_for(o, STDERR, "error"), yield = o.yield,
        })
        o.ngx.timer.every(queues.SECONDS, function() queue:drain() end)
    end
end

return _M
