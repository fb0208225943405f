--- A lock across nginx workers that allows only one configuration update ("push") at a time. A push can consist of several
-- requests ("parts"). The lock is a shared dict entry of the form "<sender ID> <revision> <last part> <deadline>".
-- It expires if the next part does not arrive in time.
local match, tonumber = string.match, tonumber

local _M = {}
local mt = { __index = _M }

local KEY = "push"
local TIMEOUT_SECONDS = 10

--- @tparam table meta the shared dict that holds the lock
-- @tparam function now returns monotonic seconds. The dict's TTL is not enough, because it follows the wall clock:
--   if the clock were set back, a dead sender would keep the lock.
function _M.new(meta, now)
    return setmetatable({ meta = meta, now = now }, mt)
end

local function format_entry(self, push, part)
    local deadline = self.now() + TIMEOUT_SECONDS
    return push.pusher .. " " .. push.revision .. " " .. part .. " " .. deadline
end

-- Return the sender ID, the revision and the last received part, or nothing if the lock is free or has expired.
local function current_holder(self)
    local pusher, revision, part, deadline =
        match(self.meta:get(KEY) or "", "^(%S+) (%d+) (%d+) (%S+)$")
    if pusher and self.now() < tonumber(deadline) then
        return pusher, tonumber(revision), tonumber(part)
    end
end

--- Take or renew the lock for a part of a push.
-- @tparam table push has the fields pusher (the sender's ID), revision, and part (counted from 1)
-- @treturn boolean|nil true on success. After a failure, it is nil, and the next two results are set.
-- @treturn string|nil the error: "busy" if another sender holds the lock, "memory" if the dict is full, or "base" if the part does not
-- follow the last received part
-- @treturn string|nil the ID of the sender that holds the lock
function _M:take(push)
    if push.part == 1 then
        local ok, err = self.meta:safe_add(KEY, format_entry(self, push, 1), TIMEOUT_SECONDS)
        if ok then
            return true
        end
        if err ~= "exists" then
            return nil, "memory"
        end
    end
    -- This is a later part, or the entry exists already. An existing entry may be the sender's own, or may be past its deadline.
    local pusher, revision, part = current_holder(self)
    if pusher and pusher ~= push.pusher then
        return nil, "busy", pusher
    end
    -- The holder may restart with part 1 at any time. Any later part must directly follow the previous part of the same revision.
    local is_next_part = revision == push.revision and part == push.part - 1
    if push.part > 1 and not is_next_part then
        return nil, "base", pusher
    end
    if not self.meta:safe_set(KEY, format_entry(self, push, push.part), TIMEOUT_SECONDS) then
        return nil, "memory"
    end
    return true
end

function _M:release()
    self.meta:delete(KEY)
end

return _M
