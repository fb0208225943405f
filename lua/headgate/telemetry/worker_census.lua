--- Counts the live workers and their open protocol upgrades, in these keys of the metrics dict:
--   workers, w/<number>     the highest worker number, and each worker's PID and open WebSockets
--   first                   the lowest worker number that may still be alive
local match, tonumber = string.match, tonumber

local _M = {}

local WORKER_TTL_SECONDS = 10 -- the TTL of the key w/<number>, which each flush renews

function _M.prepare(dict, highest_number)
    dict:safe_add("workers", highest_number)
end

function _M.highest_number(dict)
    return dict:get("workers") or 0
end

function _M.next_number(dict)
    return dict:incr("workers", 1) or 0
end

--- @tparam table worker has the fields worker_number, pid, open_upgrades and exiting
function _M.report(dict, worker)
    local key = "w/" .. worker.worker_number
    -- An exiting worker has no timer to renew the key, so it uses a TTL of 0, which never expires.
    local ttl = worker.exiting and 0 or WORKER_TTL_SECONDS
    if worker.exiting and worker.open_upgrades == 0 then
        dict:delete(key)
    else
        dict:safe_set(key, (worker.pid or 0) .. " " .. worker.open_upgrades, ttl)
        -- Scrapes skip the worker numbers below "first" (see _M.workers). If this worker was paused until its key expired, a scrape may
        -- have taken it for dead and moved "first" past it.
        if (dict:get("first") or 1) > worker.worker_number then
            dict:safe_set("first", worker.worker_number)
        end
    end
end

--- @treturn number the number of live workers
-- @treturn number the number of their open protocol upgrades, such as WebSockets
function _M.workers(dict, alive)
    local live_workers, open_upgrades = 0, 0
    local highest_number = _M.highest_number(dict)
    -- Each reload starts workers with new, higher numbers, so in time most numbers belong to workers that have exited. The key "first"
    -- saves checking those again.
    local start_number = dict:get("first") or 1
    local next_start_number = start_number
    local all_dead_so_far = true
    for worker_number = start_number, highest_number do
        local pid, upgrades = match(dict:get("w/" .. worker_number) or "", "^(%d+) (%d+)$")
        if pid and alive(tonumber(pid)) then
            live_workers = live_workers + 1
            open_upgrades = open_upgrades + tonumber(upgrades)
            all_dead_so_far = false
        elseif pid then
            dict:delete("w/" .. worker_number)
        end
        if all_dead_so_far then
            next_start_number = worker_number
        end
    end
    dict:safe_set("first", next_start_number)
    return live_workers, open_upgrades
end

return _M
