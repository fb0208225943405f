--- The status report that each nginx worker publishes for GET /v1/state. It contains the configuration revision that the worker
-- uses and the objects that it could not decode. A worker writes it once a second, and whenever it sees a new revision.
-- Objects are identified by a key such as "host/shop.example.com".
local _M = {}
local mt = { __index = _M }

-- Readers discard a report that is older than this, unless its worker is known to hang.
-- Reports have no TTL, because setting the wall clock forward would expire all of them at once.
_M.KEEP_SECONDS = 10
local MAX_ERRORS = 20
-- How long an error from a single request stays in the report. Such an error makes the host's status degraded, and any client can cause
-- one. So the error must expire before the status has been degraded for long enough to fire an alert.
local REQUEST_ERROR_SECONDS = 180

--- Create a report. The worker sets these fields afterwards:
--   pid: its process ID
--   generation: the version of nginx.conf that it runs
--   failing_tasks: optional; its background tasks that are failing
--   on_leave: optional; called once when the worker begins to shut down
-- @tparam table deps
--   meta: the shared dict that stores the reports
--   now: returns monotonic seconds
--   encode: the JSON encoder
--   leaving: optional; returns true once this worker accepts no new connections
function _M.new(deps)
    return setmetatable({
        meta = deps.meta, now = deps.now, encode = deps.encode, leaving = deps.leaving,
        pid = 0, generation = "", revision = 0,
        errors = {}, -- the error message for each object key
        expires_at = {}, -- for each key with a temporary error, the time at which the error expires
    }, mt)
end

--- Remember that an object cannot be used.
function _M:failed(key, err)
    self.errors[key] = err
    self.expires_at[key] = nil
end

--- Record a temporary error for an object that made one request fail. It never replaces a permanent error.
function _M:request_failed(key, err)
    local has_permanent_error = self.errors[key] and not self.expires_at[key]
    if not has_permanent_error then
        self.errors[key] = err
        self.expires_at[key] = self.now() + REQUEST_ERROR_SECONDS
    end
end

--- Forget the error of an object.
function _M:clear_error(key)
    self.errors[key], self.expires_at[key] = nil, nil
end

--- Store the report in the shared dict under "w/<pid>", and forget the expired errors.
-- @treturn[1] boolean true
-- @treturn[2] nil
-- @treturn[2] string error
function _M:write()
    local errors = {}
    for key, err in pairs(self.errors) do
        if self.expires_at[key] and self.expires_at[key] <= self.now() then
            self:clear_error(key)
        elseif #errors < MAX_ERRORS then
            errors[#errors + 1] = key .. ": " .. err
        end
    end
    table.sort(errors)
    local leaving = self.leaving and self.leaving() or nil -- nil instead of false omits the field from the JSON
    if leaving and self.on_leave then
        self.on_leave()
        self.on_leave = nil
    end
    local failing_tasks
    if not leaving and self.failing_tasks then
        failing_tasks = self.failing_tasks
    end
    return self.meta:safe_set("w/" .. self.pid, self.encode({
        pid = self.pid, generation = self.generation, revision = self.revision,
        at = self.now(), errors = errors,
        leaving = leaving, failing_tasks = failing_tasks,
    }))
end

return _M
