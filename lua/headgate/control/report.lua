--- What one worker reports about itself, for GET /v1/state: the revision that it uses and the
-- objects that it could not decode. Written when the worker sees a new revision and once a second.
local _M = {}
local mt = { __index = _M }

-- The timer renews a report each second. This is its maximum age, unless the worker is known to
-- hang. It has no TTL: setting the wall clock forward would expire all reports at once.
_M.KEEP_SECONDS = 10
local MAX_ERRORS = 20
-- Any client can make a request fail. One alone must not last until the alert on a degraded status.
local REQUEST_ERROR_SECONDS = 180

--- The worker sets pid and generation when it starts. It may also set on_leave, a function that
-- is called once when it begins to shut down, and failing_tasks (see pdk.report_tasks).
-- @tparam table o meta: dict, now: function() monotonic seconds, encode; leaving:
--   function() true once this worker takes no new connections, nil for one that always does
function _M.new(o)
    return setmetatable({
        meta = o.meta, now = o.now, encode = o.encode, leaving = o.leaving,
        pid = 0, generation = "", revision = 0, errors = {}, ends = {},
    }, mt)
end

--- Remember that an object cannot be used.
function _M:failed(pointer, err)
    self.errors[pointer], self.ends[pointer] = err, nil
end

--- Remember for a while that an object has failed one request. A lasting error stays.
function _M:request_failed(pointer, err)
    if self.ends[pointer] or not self.errors[pointer] then
        self.errors[pointer], self.ends[pointer] = err, self.now() + REQUEST_ERROR_SECONDS
    end
end

--- Forget the error of an object.
function _M:fine(pointer)
    self.errors[pointer], self.ends[pointer] = nil, nil
end

--- Write the report.
-- @treturn[1] boolean true
-- @treturn[2] nil
-- @treturn[2] string error
function _M:write()
    local errors = {}
    for pointer, err in pairs(self.errors) do
        if self.ends[pointer] and self.ends[pointer] <= self.now() then
            self:fine(pointer)
        elseif #errors < MAX_ERRORS then
            errors[#errors + 1] = pointer .. ": " .. err
        end
    end
    table.sort(errors)
    local leaving = self.leaving and self.leaving() or nil
    if leaving and self.on_leave then
        self.on_leave()
        self.on_leave = nil
    end
    return self.meta:safe_set("w/" .. self.pid, self.encode({
        pid = self.pid, generation = self.generation, revision = self.revision,
        at = self.now(), errors = errors,
        leaving = leaving, failing_tasks = not leaving and self.failing_tasks or nil,
    }))
end

return _M
