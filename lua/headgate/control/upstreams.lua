--- Two endpoints of the proxy's control API. GET /v1/peers returns the state of upstreams and of their endpoints ("peers").
-- GET /v1/metrics returns the Prometheus metrics.
local exposition = require "headgate.telemetry.exposition"
local json = require "headgate.control.json"

local _M = {}

local UPSTREAMS_PER_YIELD = 32

--- Create the handlers.
-- @tparam table deps
--   ngx: the nginx API
--   meta: the shared dict that holds the current configuration revision
--   encode: the JSON encoder
--   state: committed() returns the revision, and stamp() returns a number that grows with each configuration change
--   upstreams: get(id, stamp) loads an upstream into this worker's cache, while read(id) only returns its configuration
--   peers: the runtime state of the upstreams; runtimes[id] exists if this worker has loaded the upstream
--   exposition: the sources of the metrics; see get_metrics below
--   siblings: returns a function(pid) that reports whether a worker is alive
--   yield: lets other requests run
-- @tparam table reply answer() sends a JSON response, and refuse() sends an error
-- @treturn function the handler of GET /v1/peers
-- @treturn function the handler of GET /v1/metrics
function _M.new(deps, reply)
    local ngx, meta, encode = deps.ngx, deps.meta, deps.encode
    local send_json, send_error = reply.answer, reply.refuse

    -- Respond with the details of one upstream and each of its endpoints.
    local function send_upstream(id)
        local upstream = type(id) == "string" and deps.upstreams:get(id, deps.state:stamp())
        if not upstream then
            return send_error(404, "unknown", {
                message = "no such upstream; write ?upstream=namespace/service/port",
            })
        end
        local runtime, list = upstream.runtime, {}
        local summary = runtime:describe()
        -- The second argument of describe_peer() says whether the endpoint is draining.
        for _, peer in ipairs(runtime.ready) do
            list[#list + 1] = runtime:describe_peer(peer, false)
        end
        for _, peer in ipairs(runtime.draining) do
            list[#list + 1] = runtime:describe_peer(peer, true)
        end
        -- `pool` names the keepalive pool. An endpoint is ejected (gets no requests for a while) after failures.
        -- `panic` means that ejections are ignored, because too many endpoints are ejected.
        local encoded_summary = encode({
            upstream = id, revision = deps.state:committed(), pool = upstream.pool,
            algorithm = upstream.kind, panic = summary.panic, queued = summary.queued,
            clusters = runtime:describe_clusters(),
        })
        -- json.with() appends the member "peers" to the encoded object, so that an empty list is written as [].
        return send_json(200, json.with(encoded_summary, "peers", json.list(list, encode)))
    end

    --- Describe an upstream without loading it into this worker, which may never serve it.
    local function describe(id, has_ejection)
        if deps.peers.runtimes[id] then
            local upstream = deps.upstreams:get(id, deps.state:stamp())
            return upstream and upstream.runtime:describe()
        end
        local upstream_config = deps.upstreams:read(id)
        return upstream_config and deps.peers:describe_unloaded(id, upstream_config, has_ejection)
    end

    --- Call visit with the description of each upstream that recently had requests, or has an endpoint that is ejected as unhealthy.
    local function each_used(visit)
        local ids, with_ejection = deps.peers:used(deps.yield)
        for i, id in ipairs(ids) do
            local description = describe(id, with_ejection[id])
            if description then
                visit(description)
            end
            if i % UPSTREAMS_PER_YIELD == 0 then
                deps.yield()
            end
        end
    end

    local function send_all_upstreams()
        local used = {}
        each_used(function(description) used[#used + 1] = description end)
        table.sort(used, function(a, b) return a.upstream < b.upstream end)
        local list = json.list(used, encode)
        return send_json(200, json.with(encode({ revision = deps.state:committed() }), "upstreams", list))
    end

    local function get_peers()
        local id = ngx.req.get_uri_args().upstream
        if id then
            return send_upstream(id)
        end
        return send_all_upstreams()
    end

    local function get_metrics()
        local sources = {
            dict = deps.exposition.dict, -- the shared dict with the metrics
            dicts = deps.exposition.dicts, -- the shared dicts whose sizes are reported
            get = deps.exposition.get, -- reads an nginx variable
            counted = deps.exposition.connections(), -- the numbers of accepted and dropped connections
            each_used = each_used, revision = meta:get("revision") or 0,
            alive = deps.siblings(),
        }
        ngx.header["Content-Type"] = "text/plain; version=0.0.4; charset=utf-8"
        exposition.write(sources, function(piece)
            if piece ~= "" then
                ngx.print(piece)
                ngx.flush(true)
            end
        end, deps.yield)
        return ngx.exit(200)
    end

    return get_peers, get_metrics
end

return _M
