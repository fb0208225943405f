--- Runs slow password checks one at a time, off the event loop. Namespaces take turns, and the
-- queues are short, so a flood of guesses delays other namespaces by one check at most. A timer
-- does the work: unlike a request, it cannot be aborted halfway.
local insert, remove = table.insert, table.remove

local _M = {}
local mt = { __index = _M }

-- How many checks may wait in a worker.
local PER_NAMESPACE, PER_CLIENT = 128, 16
local WAIT_SECONDS = 30

--- @tparam table o spawn: function(f) runs f in a timer, or gives nil; semaphore: ngx.semaphore
function _M.new(o)
    return setmetatable({
        spawn = o.spawn, semaphore = o.semaphore,
        jobs = {}, -- by key
        queues = {}, -- by namespace
        turns = {}, -- the namespaces with a queue, the next one first
    }, mt)
end

local function work(self)
    while self.turns[1] do
        local namespace = self.turns[1]
        local queue = self.queues[namespace]
        local job = queue[1]
        if job.waiting > 0 then
            job.ok, job.result = pcall(job.check)
            job.done:post(job.waiting + 1)
        end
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
    local own = 0
    for _, job in ipairs(queue) do
        own = own + (job.client == client and 1 or 0)
    end
    return #queue < PER_NAMESPACE and own < PER_CLIENT
end

local function enqueue(self, job)
    local queue = self.queues[job.namespace] or {}
    if not has_room(queue, job.client)
        or not self.turns[1] and not self.spawn(function() work(self) end) then
        return nil
    end
    if not queue[1] then
        self.queues[job.namespace] = queue
        insert(self.turns, job.namespace)
    end
    job.done, job.waiting = self.semaphore.new(), 0
    insert(queue, job)
    self.jobs[job.key] = job
    return job
end

--- Wait for a check. Requests with the same key share one.
-- @tparam table wanted key, namespace, client: strings; check: function() gives a boolean
-- @treturn[1] boolean what check gave
-- @treturn[2] nil
-- @treturn[2] string|nil the error of check; nil if too many checks are waiting
function _M:run(wanted)
    local job = self.jobs[wanted.key] or enqueue(self, wanted)
    if not job then
        return nil
    end
    job.waiting = job.waiting + 1
    job.done:wait(WAIT_SECONDS)
    job.waiting = job.waiting - 1
    if not job.ok then
        return nil, job.result
    end
    return job.result
end

return _M
