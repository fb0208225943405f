--- Decides whether a peer is at fault when it closes a connection during an upload.
--
-- A healthy application does that to refuse an upload, right after its 401 or 413. If nginx is still writing, it sees only the failed
-- write, and never reads that response. A broken application looks the same, so a probe decides: the uploads count as failures only if
-- the peer does not respond to the probe either.
local keepalive_pools = require "headgate.upstream.keepalive_pools"
local probe = require "headgate.upstream.probe"

local _M = {}

-- Each running probe takes one of the worker's timers. An upload that finds none free is not counted, but a later one will be.
local MAX_PROBES = 16

local function is_failure(runtime, result, reply)
    if result == "skipped" then -- the peer is at its concurrency limit
        return false
    end
    local statuses = runtime.ejection.statuses
    return not reply or (statuses and statuses[tonumber(reply:match("^HTTP/%S+ (%d+)") or "") or 0])
end

--- @tparam table deps
--   get, body_length  read nginx variables; see ffi/variable.lua
--   later             starts a timer; see shared/timers.lua
--   send_probe        function(runtime, peer, target) returns the results of probe.send
function _M.new(deps)
    local get = deps.get
    -- For each peer with a running probe, the number of uploads that await its result.
    local uploads_by_peer, running_probes = {}, 0
    local self = {}

    --- The head of the request counts among the bytes, so a body that lacks only its last bytes passes as sent.
    function self.is_body_unsent(bytes_sent)
        local length = deps.body_length() -- negative while a body of unknown length is still arriving
        -- A server refuses an HTTP/2 stream without closing the connection.
        return (length < 0 or bytes_sent < length) and not keepalive_pools.protocol(get("hg_pool")):find("^grpc")
    end

    local function run_probe(is_exiting, runtime, peer, target)
        local ok, result, reply = false, nil, nil
        if not is_exiting then
            ok, result, reply = pcall(deps.send_probe, runtime, peer, target)
        end
        local uploads = uploads_by_peer[peer]
        uploads_by_peer[peer], running_probes = nil, running_probes - 1
        if not ok and result then
            error(result, 0)
        end
        if ok and not peer.gone and is_failure(runtime, result, reply) then
            for _ = 1, uploads do
                runtime:count_failure(peer)
            end
        end
    end

    function self.examine(runtime, peer)
        if uploads_by_peer[peer] then
            uploads_by_peer[peer] = uploads_by_peer[peer] + 1
        elseif not runtime.ejection.off and running_probes < MAX_PROBES and deps.later(0, run_probe, runtime, peer, probe.target(get)) then
            uploads_by_peer[peer], running_probes = 1, running_probes + 1
        end
    end

    return self
end

return _M
