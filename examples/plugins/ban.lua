-- Bans a client IP that gets too many error responses, as fail2ban does. That stops password guessing
-- and scans for well-known files. Each gateway host keeps its own counters.
--
-- `r` is the request, and r.client is its client IP. r:count(key) reads a counter. r:count(key, amount, seconds) adds to the counter
-- and returns its new value. The counter expires `seconds` after it was created.
return {
    schema = {
        statuses = { type = "list", items = { type = "integer", min = 400, max = 599 },
            default = { 401, 403, 404 }, doc = "the answers that count" },
        failures = { type = "integer", min = 1, default = 20, doc = "how many lead to a ban" },
        window = { type = "integer", min = 1, max = 86400, default = 60,
            doc = "within how many seconds" },
        seconds = { type = "integer", min = 1, max = 604800, default = 600,
            doc = "how long a ban lasts" },
    },

    -- Runs before the request goes to the backend.
    access = function(r, config)
        if r:count("banned " .. r.client) > 0 then
            r.ctx.banned = true -- tells log() not to count this response
            r:respond(429, nil, { ["Retry-After"] = config.seconds })
        end
    end,

    -- Runs after the response has been sent.
    log = function(r, config)
        for _, status in ipairs(config.statuses) do
            if r.status == status and not r.ctx.banned then
                local failures = r:count("failures " .. r.client, 1, config.window)
                if failures >= config.failures then
                    -- Creating this counter starts the ban, which ends when the counter expires.
                    local is_new_ban = r:count("banned " .. r.client, 1, config.seconds) == 1
                    if is_new_ban then
                        r:log("warn", r.client .. " is banned for " .. config.seconds .. " s")
                    end
                end
                return
            end
        end
    end,
}
