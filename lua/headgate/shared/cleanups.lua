--- Frees what a request holds, even if nginx never resumes the request's Lua code.
--
-- For example, when an HTTP/3 client closes its connection, nginx discards the coroutines of that client's requests wherever they are
-- waiting. Only the log phase still runs.
local _M = {}

function _M.new(request_key)
    local by_request = {}
    local self = { pending = 0 }

    --- Make sure that a function runs once, at the latest when the current request ends.
    -- @tparam function cleanup must not yield, or use the variables of a function that is still running when nginx discards the coroutine
    -- @treturn function runs the cleanup now
    function self.defer(cleanup)
        local request = request_key()
        local request_cleanups = by_request[request] or {}
        local function run()
            if not request_cleanups[run] then
                return
            end
            request_cleanups[run] = nil
            if next(request_cleanups) == nil then
                by_request[request] = nil
            end
            self.pending = self.pending - 1
            cleanup()
        end
        request_cleanups[run] = true
        by_request[request] = request_cleanups
        self.pending = self.pending + 1
        return run
    end

    function self.finish()
        local request_cleanups = by_request[request_key()]
        if request_cleanups then
            for run in pairs(request_cleanups) do
                run()
            end
        end
    end

    return self
end

return _M
