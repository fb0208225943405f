--- Runs jobs in timers, each at once. A timer that has finished one waits a moment for the next,
-- because starting a timer costs more than sending a copy.
local _M = {}
local mt = { __index = _M }

-- How long a sender waits for a job. After that nothing runs, and a worker can exit.
local IDLE_SECONDS = 0.1
-- nginx frees what the sockets of a timer have allocated only when the timer ends.
local JOBS_EACH = 200

--- @tparam table o run: function(job), which must not raise an error; timer: pdk.later;
--   semaphore: ngx.semaphore
function _M.new(o)
    -- The queue, from first to last, never has more jobs than there are senders waiting.
    return setmetatable({
        run = o.run, timer = o.timer, semaphore = o.semaphore, waiting = 0, queued = 0,
    }, mt)
end

--- A wait can time out although a job has just come. Its sender takes the job, and the next one
-- wakes in vain.
local function next_job(self)
    self.wake = self.wake or self.semaphore.new()
    repeat
        self.waiting = self.waiting + 1
        local woken = self.wake:wait(IDLE_SECONDS)
        self.waiting = self.waiting - 1
    until self.first or not woken
    local job = self.first
    if job then
        self.first, self.queued, job.next = job.next, self.queued - 1, nil
        self.last = self.first and self.last
    end
    return job
end

local function work(_, self, job)
    for done = 1, JOBS_EACH do
        self.run(job)
        job = done < JOBS_EACH and next_job(self)
        if not job then
            return
        end
    end
end

--- Start a job. This does not yield.
-- @tparam table job its field "next" is used for the queue
-- @return true, or nil and an error
function _M:start(job)
    if self.queued >= self.waiting then
        return self.timer(0, work, self, job)
    end
    if self.last then
        self.last.next = job
    end
    self.first, self.last, self.queued = self.first or job, job, self.queued + 1
    self.wake:post(1)
    return true
end

return _M
