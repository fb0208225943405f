--- Sends a fixed response instead of contacting a backend. This implements the `respond` block of an EdgePolicy (respond.Filter in Go).
local _M = {}

-- The hook `choose` runs after all access checks have passed. `conf` holds the filter's settings, and `r` is the request. r:note adds a
-- line to the output of `headgate explain`. "fixed-response" is the reason that is recorded if the status is an error.
local function choose(conf, r)
    r:note("EdgePolicy " .. conf.policy .. " has a fixed answer")
    return r:respond(conf.status, "fixed-response", conf.body, conf.contentType)
end

function _M.new()
    return { choose = choose }
end

return _M
