--- Allows or denies requests by client IP and country. This filter enforces the `clients` block of EdgePolicies (clients.Filter in Go).
-- conf.list has one entry for each policy, and the request `r` must pass all of them.
local _M = {}

--- @treturn number|nil nil if the client is allowed; 403 if not; 503 (fail closed) if an IP list or the GeoIP database is missing
local function rejection_status(entry, r)
    -- `allow` and `deny` list addresses and countries. client_among returns nil if it lacks the data to decide.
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
    if denied or not allowed then
        return 403
    end
    return nil
end

-- Add the result to the output of `headgate explain`.
local function explain(entry, r, status)
    local client = "client " .. r.get("remote_addr")
    if (entry.allow or {}).countries or (entry.deny or {}).countries then
        client = client .. " (" .. (r:country() or "no known country") .. ")"
    end
    local outcome = " is admitted by"
    if status == 503 then
        outcome = " cannot be checked without the GeoIP database by"
    elseif status then
        outcome = " is refused by"
    end
    r:note(client .. outcome .. " clients of EdgePolicy " .. entry.policy)
end

-- Record a rejection in the metrics and the access log. `verdicts` is the gateway's recorder of access decisions. Its function `refused`
-- takes the request, the policy, the name of the check, a short reason, and a detailed message.
local function record_rejection(verdicts, entry, r, status)
    if status == 503 then
        return verdicts.refused(r, entry.policy, "clients", "unavailable",
            "the address list or the GeoIP database is missing")
    end
    return verdicts.refused(r, entry.policy, "clients", "denied", "the client IP is not admitted")
end

-- Check every policy, and return true if the request was rejected.
local function access(verdicts, conf, r)
    for _, entry in ipairs(conf.list) do
        if not r:exempt(entry) then -- exempt requests match the policy's `except` list
            local status = rejection_status(entry, r)
            if r.explaining then -- a dry run by `headgate explain`
                explain(entry, r, status)
            end
            if status then
                record_rejection(verdicts, entry, r, status)
                -- Send the error page. The second argument is the failure reason for the logs.
                return r:answer(status, status == 503 and "route-closed" or "ip-denied")
            end
        end
    end
end

--- Report whether an authentication subrequest may skip this filter. Suppose that /app has an auth-url that points to /auth on this same
-- gateway. The subrequest to /auth runs none of that route's filters. That is safe if the client would pass this filter anyway.
--
-- `conf` is this filter's configuration on /auth, and `r` is the client's request for /app. The unused parameters are this filter's
-- configuration on /app, and the subrequest's path.
function _M.skippable(conf, _, _, r)
    for _, entry in ipairs(conf.list) do
        if rejection_status(entry, r) then
            return false
        end
    end
    return true
end

--- Create the filter's hooks. `pdk` (plugin development kit) holds the services that the gateway offers to filters.
function _M.new(pdk)
    local verdicts = pdk.verdicts
    return {
        access = function(conf, r) return access(verdicts, conf, r) end,
        -- True promises that this filter needs no later hook and adds no header, so the router may run it directly, which is faster.
        early = function() return true end,
    }
end

return _M
