-- A CrowdSec bouncer: this plugin rejects the client IPs and networks that CrowdSec has banned.
-- A background task copies the bans from CrowdSec's local API into a shared set, so no request waits
-- for CrowdSec. While CrowdSec is down, the known bans stay in force until they expire.
-- `t` is the API for background tasks, and `r` is the current request.
local LONGEST_LIFETIME = 31 * 24 * 3600 -- headgate keeps a shared entry for at most 31 days
local SECONDS_PER_UNIT = { h = 3600, m = 60, s = 1 }

-- Converts a duration such as "3h59m58.5s" to seconds. A negative duration such as "-12s" gives 0.
local function parse_duration(duration)
    local seconds = 0
    for amount, unit in duration:gmatch("([%d.]+)([^%d.]+)") do
        seconds = seconds + tonumber(amount) * (SECONDS_PER_UNIT[unit] or 0)
    end
    if duration:sub(1, 1) == "-" then
        return 0
    end
    return seconds
end

-- Applies one decision from the list "new" or "deleted", and returns whether that succeeded.
-- One response can delete an address's old ban and add a new ban, in either order. The deletion must not
-- remove the new ban. So each ban stores the time of the poll that added it, and a poll never deletes a
-- ban whose stored time equals poll_time.
local function apply_decision(t, decision, list, poll_time)
    if list == "new" then
        local seconds = math.min(parse_duration(decision.duration), LONGEST_LIFETIME)
        if seconds < 1 then -- the ban has already expired
            return true
        end
        -- decision.value is the banned IP or network. Its entry holds poll_time, and expires with the ban.
        return t:set_network("bans", decision.value, poll_time, seconds)
    elseif list == "deleted" and t:get_network("bans", decision.value) ~= poll_time then
        t:set_network("bans", decision.value, nil) -- nil removes the entry
    end
    return true
end

-- Polls CrowdSec once, and applies its bans to the shared set. Raises an error if the poll fails.
local function fetch_decisions(t, config, query)
    local poll_time = os.time()
    local skipped = 0
    local last_skip_reason
    local request = {
        path = "/v1/decisions/stream", query = query, timeout = 60,
        headers = { ["X-Api-Key"] = config.key, ["User-Agent"] = "headgate-bouncer/v1" },
    }
    -- The response looks like {"new": [...], "deleted": [...]}. each_item sends the request, and calls
    -- the function with each decision and the name of its list.
    local done, err = t:each_item(config.url, request, function(decision, list)
        if decision.type:lower() == "ban" then
            local applied, why = apply_decision(t, decision, list, poll_time)
            if not applied then
                skipped, last_skip_reason = skipped + 1, why
            end
        end
    end)
    if skipped > 0 then
        t:log("warn", skipped .. " bans were skipped; the last one because " .. last_skip_reason)
    end
    if not done then
        error("cannot read the decisions of CrowdSec: " .. err)
    end
end

return {
    schema = {
        url = { type = "url", required = true, doc = "the URL of CrowdSec's local API" },
        key = { type = "secret", required = true, doc = "the key from `cscli bouncers add`" },
        interval = { type = "integer", min = 1, max = 3600, default = 10,
            doc = "the seconds between two polls for changes" },
        fullInterval = { type = "integer", min = 1, max = 86400, default = 3600,
            doc = "the seconds between two downloads of all bans" },
        allow = { type = "list", items = { type = "network" },
            doc = "client IPs and networks that are never refused" },
        failClosed = { type = "boolean", default = false,
            doc = "return 503 until the bans have been downloaded once" },
    },

    -- Polls CrowdSec, and returns the number of seconds until the next poll.
    task = function(t, config)
        -- A shared entry holds the time of the last full download. Its name depends on the URL and the
        -- API key, so changing either of them forces a new download.
        local download_entry = "downloaded from " .. crypto.sha256(config.url .. " " .. config.key)
        local downloaded_at = t:get_shared(download_entry)
        local age = downloaded_at and os.time() - downloaded_at
        local wants_all = not age or age < 0 or age >= config.fullInterval
        -- CrowdSec sends each change only once, so a failed poll must be followed by a full download.
        -- Clear the time now, and restore it only after the poll has succeeded.
        t:set_shared(download_entry, nil)
        fetch_decisions(t, config, wants_all and "startup=true" or nil) -- startup=true asks for all bans
        t:set_shared(download_entry, wants_all and os.time() or downloaded_at, LONGEST_LIFETIME)
        t:set_shared("ready", true, LONGEST_LIFETIME)
        return config.interval
    end,

    access = function(r, config)
        local status
        if r:match_network("bans") then -- the client IP is in a banned network
            status = 403
        elseif config.failClosed and not r:get_shared("ready") then
            status = 503
        end
        if status and not (config.allow and net.contains(config.allow, r.client)) then
            r:respond(status)
        end
    end,
}
