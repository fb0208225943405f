--- Keeps delegated hostnames away from the Ingress rules without a host, whose namespace would otherwise get every unused name.
local find, sub = string.find, string.sub

local _M = {}

-- Clients choose the hostname. No entry is longer than this, so only the end of a longer name can match one.
local MAX_NAME_BYTES = 253

local function find_verdict(entries, hostname)
    local verdict = entries[hostname]
    local dot = find(hostname, ".", math.max(1, #hostname - MAX_NAME_BYTES), true)
    while verdict == nil and dot do
        verdict = entries["*" .. sub(hostname, dot)]
        dot = find(hostname, ".", dot + 1, true)
    end
    if verdict == nil then
        return entries["*"]
    end
    return verdict
end

--- Report whether a policy withholds a hostname from a route's namespace.
-- @tparam table policies has one table for each policy, such as { ["*.test"] = true, ["a.test"] = false }. The most specific entry decides.
function _M.is_foreign(policies, hostname)
    for i = 1, #policies do
        if find_verdict(policies[i], hostname) then
            return true
        end
    end
    return false
end

return _M
