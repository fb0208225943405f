--- Makes the concurrency limits of an upstream hold from the peer's point of view.
--
-- Most applications finish a request even if its client has left. So the proxy keeps waiting for
-- the response, and the request keeps counting against the limit.
--
-- Some servers, such as Apache prefork, also spend a thread on each idle connection, and a worker
-- cannot use another worker's connections. So each worker keeps only its share of the limit open.
local _M = {}

--- How many keepalive connections to one peer each worker may have. Together they stay below the
-- limit, so the peer always has a thread for a new connection: 3 each for 100 and 32 workers.
function _M.keepalive_share(limit, workers)
    return workers == 1 and limit or math.floor((limit - 1) / workers)
end

--- @tparam table o get: reads variables of nginx; options: see ffi/try_options.lua; unsupported:
--   function(consequence), called if this build of nginx does not allow an option
-- @treturn table with first_try() and picked(runtime, peer), for the balancer phase
function _M.new(o)
    local self = {}

    --- HTTP/2 servers, such as those of gRPC, do cancel requests, and idle connections are cheap.
    local function speaks_http2()
        return (o.get("hg_pool") or ""):find("^%w+_grpc") ~= nil
    end

    function self.first_try()
        if not speaks_http2() and not o.options.ignore_client_abort() then
            o.unsupported("a request whose client has left no longer counts against max-requests")
        end
    end

    function self.picked(runtime, peer)
        if peer.mine > runtime.keepalive_share and not speaks_http2()
            and not o.options.bypass_keepalive() then
            o.unsupported("idle connections are not limited by max-requests-per-peer")
        end
    end

    return self
end

return _M
