--- Runs slow password checks one at a time. Each Kubernetes namespace has its own short queue, and the namespaces take turns. So a
-- brute-force attack on one namespace delays the others by at most one check. The checks run in a timer, because a request could be
-- aborted in the middle of a check.
--
-- A "job" is one queued check. Its key identifies the password and the stored hash to compare, so requests that send the same password
-- wait for the same job. The job has a semaphore, `done`, on which they wait, and a count of those requests, `waiting`.
local insert, remove = table.insert, table.remove

local _M = {}
local mt = { __index = _M }

-- These limit how many checks may wait in one worker: for one namespace, and for one client IP within that namespace.
local MAX_PER_NAMESPACE, MAX_PER_CLIENT = 128, 16
local WAIT_SECONDS = 30

--- @tparam table deps
--   spawn(f): runs f in a timer, and returns nil if it cannot
--   semaphore: the module ngx.semaphore
function _M.new(deps)
    return setmetatable({
        spawn = deps.spawn, semaphore = deps.semaphore,
        jobs = {}, -- all queued jobs, by job.key; run() describes the fields of a job
        queues = {}, -- for each namespace, the list of its jobs
        turns = {}, -- the namespaces that have waiting jobs, in round-robin order
    }, mt)
end

-- Run jobs until all queues are empty. Skip a job if no request waits for its result any more.
local function run_jobs(self)
    while self.turns[1] do
        local namespace = self.turns[1]
        local queue = self.queues[namespace]
        local job = queue[1]
        if job.waiting > 0 then
            job.ok, job.result = pcall(job.check)
            -- Wake up the waiting requests. One permit more than necessary is harmless, because the semaphore is discarded with the job.
            job.done:post(job.waiting + 1)
        end
        -- Remove the job. If its namespace has more jobs, move it to the end of the line.
        self.jobs[job.key] = nil
        remove(queue, 1)
        remove(self.turns, 1)
        if queue[1] then
            insert(self.turns, namespace)
        else
            self.queues[namespace] = nil
        end
    end
end

local function has_room(queue, client)
    local client_jobs = 0
    for _, job in ipairs(queue) do
        if job.client == client then
            client_jobs = client_jobs + 1
        end
    end
    return #queue < MAX_PER_NAMESPACE and client_jobs < MAX_PER_CLIENT
end

-- Add a job, and start the timer if no job is queued yet. Return nil if the queue is full or the timer cannot start. The timer runs only
-- after this request has yielded, so it finds the job in the queue.
local function enqueue(self, job)
    local queue = self.queues[job.namespace] or {}
    if not has_room(queue, job.client) then
        return nil
    end
    local is_idle = not self.turns[1]
    if is_idle then
        local timer_started = self.spawn(function() run_jobs(self) end)
        if not timer_started then
            return nil
        end
    end
    if not queue[1] then
        self.queues[job.namespace] = queue
        insert(self.turns, job.namespace)
    end
    job.done = self.semaphore.new()
    job.waiting = 0
    insert(queue, job)
    self.jobs[job.key] = job
    return job
end

--- Queue a check, and wait for its result. Concurrent requests with the same key share one check.
-- @tparam table new_job the strings key, namespace and client (its IP), and the function check, which returns a boolean
-- @treturn[1] boolean the result of check
-- @treturn[2] nil
-- @treturn[2] string|nil the error that check raised; nil if the queue is full or the wait has timed out
function _M:run(new_job)
    local job = self.jobs[new_job.key] or enqueue(self, new_job)
    if not job then
        return nil
    end
    job.waiting = job.waiting + 1
    job.done:wait(WAIT_SECONDS)
    job.waiting = job.waiting - 1
    -- job.ok is false if the check has raised an error, and job.result is then that error. Both are nil if the wait has timed out.
    if not job.ok then
        return nil, job.result
    end
    return job.result
end

return _M
