--- Frees what a request holds, even if nginx never resumes the request's Lua code.
--
-- For example, when an HTTP/3 client closes its connection, nginx discards the coroutines of that
-- client's requests wherever they are waiting. Only the log phase still runs. So code that holds
-- something while it waits, such as a place in a queue, does this:
--
--   local leave = cleanups.defer(function() queue:remove(waiter) end)
--   wait_for_turn(waiter)
--   leave()
local _M = {}

--- @tparam function place returns the key of the current request; see route/handover.lua
-- @treturn table the functions below, and pending: how many cleanups have not run yet
function _M.new(place)
    local by_request = {} -- for each request, the set of its pending cleanups
    local self = { pending = 0 }

    --- Make sure that a function runs once, at the latest when the current request ends.
    -- @tparam function cleanup must not yield
    -- @treturn function runs the cleanup now
    function self.defer(cleanup)
        local request = place()
        local of_request = by_request[request] or {}
        local function run()
            if not of_request[run] then
                return
            end
            of_request[run] = nil
            if next(of_request) == nil then
                by_request[request] = nil
            end
            self.pending = self.pending - 1
            cleanup()
        end
        of_request[run] = true
        by_request[request] = of_request
        self.pending = self.pending + 1
        return run
    end

    --- Run the cleanups that the current request has left behind. The log phase calls this.
    function self.finish()
        local of_request = by_request[place()]
        if of_request then
            for run in pairs(of_request) do
                run()
            end
        end
    end

    return self
end

return _M
