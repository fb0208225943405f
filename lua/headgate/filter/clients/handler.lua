--- Admits clients by their address and country (clients.Filter).
local _M = {}

--- @treturn number|nil the status of the refusal
local function judge(entry, r)
    local allowed, denied = true, false
    if entry.allow then
        allowed = r:client_among(entry.allow)
    end
    if entry.deny then
        denied = r:client_among(entry.deny)
    end
    if allowed == nil or denied == nil then
        return 503
    end
    return (denied or not allowed) and 403 or nil
end

local function explain(entry, r, status)
    local client = "client " .. r.get("remote_addr")
    if (entry.allow or {}).countries or (entry.deny or {}).countries then
        client = client .. " (" .. (r:country() or "no known country") .. ")"
    end
    local verdict = status == 503 and " cannot be checked without the GeoIP database by"
        or status and " is refused by" or " is admitted by"
    r:note(client .. verdict .. " clients of EdgePolicy " .. entry.policy)
end

local function record(verdicts, entry, r, status)
    if status == 503 then
        return verdicts.refused(r, entry.policy, "clients", "unavailable",
            "the address list or the GeoIP database is missing")
    end
    return verdicts.refused(r, entry.policy, "clients", "denied", "the client IP is not admitted")
end

local function access(verdicts, conf, r)
    for _, entry in ipairs(conf.list) do
        if not r:exempt(entry) then
            local status = judge(entry, r)
            if r.explaining then
                explain(entry, r, status)
            end
            if status then
                record(verdicts, entry, r, status)
                return r:answer(status, status == 503 and "route-closed" or "ip-denied")
            end
        end
    end
end

--- A request of auth-url may use a route that would admit the client.
function _M.skippable(conf, _, _, r)
    for _, entry in ipairs(conf.list) do
        if judge(entry, r) then
            return false
        end
    end
    return true
end

function _M.new(pdk)
    local verdicts = pdk.verdicts
    return {
        access = function(conf, r) return access(verdicts, conf, r) end,
        early = function() return true end,
    }
end

return _M
