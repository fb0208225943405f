--- Finds out which worker processes still exist, because a report outlives its worker.
local match = string.match

local _M = {}

--- Read state and parent of a process (proc(5), stat). The name in parentheses may hold anything.
local function read(open, pid)
    local file = open("/proc/" .. pid .. "/stat", "r")
    if not file then
        return nil
    end
    local text = file:read("*a")
    file:close()
    return match(text or "", "^.*%) (%u) (%d+) ")
end

--- Make the test. If /proc does not show this process, every worker counts as alive.
-- @tparam function open io.open
-- @treturn function(pid) true unless that is not a living child of our own parent; and a second
--   true if that is certain
function _M.new(open)
    local _, parent = read(open, "self")
    return function(pid)
        if not parent then
            return true
        end
        local state, its_parent = read(open, pid)
        return its_parent == parent and state ~= "Z" and state ~= "X", true
    end
end

return _M
