--- Two endpoints of the proxy's control API. GET /v1/peers returns the state of upstreams and of their endpoints ("peers").
-- GET /v1/metrics returns the Prometheus metrics.
local exposition = require "headgate.telemetry.exposition"
local json = require "headgate.control.json"

local _M = {}

local UPSTREAMS_PER_YIELD = 32

--- Create the handlers.
-- @tparam table deps the dependencies of the control API, documented in api.lua
-- @tparam table reply answer() sends a JSON response, and refuse() sends an error
-- @treturn function the handler of GET /v1/peers
-- @treturn function the handler of GET /v1/metrics
function _M.new(deps, reply)
    local ngx, meta, encode = deps.ngx, deps.meta, deps.encode
    local answer, refuse = reply.answer, reply.refuse

    local function send_upstream(id)
        local upstream = type(id) == "string" and deps.upstreams:get(id, deps.state:stamp())
        if not upstream then
            return refuse(404, "unknown", {
                message = "no such upstream; write ?upstream=namespace/service/port",
            })
        end
        local runtime, list = upstream.runtime, {}
        local summary = runtime:describe()
        for _, peer in ipairs(runtime.ready) do
            list[#list + 1] = runtime:describe_peer(peer, false)
        end
        for _, peer in ipairs(runtime.draining) do
            list[#list + 1] = runtime:describe_peer(peer, true)
        end
        return answer(200, json.with(encode({
            upstream = id, revision = deps.state:committed(), pool = upstream.pool,
            algorithm = upstream.kind, panic = summary.panic, queued = summary.queued,
            clusters = runtime:describe_clusters(),
        }), "peers", json.list(list, encode)))
    end

    --- Describe an upstream without loading it into this worker, which may never serve it.
    local function describe(id, has_ejection)
        if deps.peers.runtimes[id] then
            local upstream = deps.upstreams:get(id, deps.state:stamp())
            return upstream and upstream.runtime:describe()
        end
        local pushed = deps.upstreams:read(id)
        return pushed and deps.peers:describe_unloaded(id, pushed, has_ejection)
    end

    --- Call visit with the description of each upstream that is used or has an ejected endpoint.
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
        return answer(200, json.with(encode({ revision = deps.state:committed() }), "upstreams", list))
    end

    local function get_peers()
        local id = ngx.req.get_uri_args().upstream
        if id then
            return send_upstream(id)
        end
        return send_all_upstreams()
    end

    local function get_metrics()
        local summary = {
            dict = deps.exposition.dict, dicts = deps.exposition.dicts, get = deps.exposition.get,
            counted = deps.exposition.connections(),
            each_used = each_used, revision = meta:get("revision") or 0,
            alive = deps.siblings(),
        }
        ngx.header["Content-Type"] = "text/plain; version=0.0.4; charset=utf-8"
        exposition.write(summary, function(piece)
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
