--- GET /v1/peers and /v1/metrics: the state of upstreams and their peers, and the metrics.
local exposition = require "headgate.telemetry.exposition"
local json = require "headgate.control.json"

local _M = {}

local UPSTREAMS_PER_YIELD = 32

--- @tparam table o as of control/api.lua
-- @tparam table reply answer, refuse
-- @treturn function of GET /v1/peers
-- @treturn function of GET /v1/metrics
function _M.new(o, reply)
    local ngx, meta, encode = o.ngx, o.meta, o.encode
    local answer, refuse = reply.answer, reply.refuse

    local function one_upstream(id)
        local upstream = type(id) == "string" and o.upstreams:get(id, o.state:stamp())
        if not upstream then
            return refuse(404, "unknown", {
                message = "no such upstream; write ?upstream=namespace/service/port",
            })
        end
        local runtime, list = upstream.runtime, {}
        local summary = runtime:describe()
        for _, p in ipairs(runtime.ready) do
            list[#list + 1] = runtime:describe_peer(p, false)
        end
        for _, p in ipairs(runtime.draining) do
            list[#list + 1] = runtime:describe_peer(p, true)
        end
        return answer(200, json.with(encode({
            upstream = id, revision = o.state:committed(), pool = upstream.pool,
            algorithm = upstream.kind, panic = summary.panic, queued = summary.queued,
            clusters = runtime:describe_clusters(),
        }), "peers", json.list(list, encode)))
    end

    --- Describe an upstream without loading it into this worker, which may never serve it.
    local function describe(id, has_ejection)
        if o.peers.runtimes[id] then
            local upstream = o.upstreams:get(id, o.state:stamp())
            return upstream and upstream.runtime:describe()
        end
        local pushed = o.upstreams:read(id)
        return pushed and o.peers:describe_unloaded(id, pushed, has_ejection)
    end

    --- Call visit with the description of each upstream that is used or has an ejected endpoint.
    local function each_used(visit)
        local ids, with_ejection = o.peers:used(o.yield)
        for i, id in ipairs(ids) do
            local description = describe(id, with_ejection[id])
            if description then
                visit(description)
            end
            if i % UPSTREAMS_PER_YIELD == 0 then
                o.yield()
            end
        end
    end

    local function all_upstreams()
        local used = {}
        each_used(function(description) used[#used + 1] = description end)
        table.sort(used, function(a, b) return a.upstream < b.upstream end)
        local list = json.list(used, encode)
        return answer(200, json.with(encode({ revision = o.state:committed() }), "upstreams", list))
    end

    local function get_peers()
        local id = ngx.req.get_uri_args().upstream
        if id then
            return one_upstream(id)
        end
        return all_upstreams()
    end

    local function get_metrics()
        local summary = {
            dict = o.exposition.dict, dicts = o.exposition.dicts, get = o.exposition.get,
            counted = o.exposition.connections(),
            each_used = each_used, revision = meta:get("revision") or 0,
            alive = o.siblings(),
        }
        ngx.header["Content-Type"] = "text/plain; version=0.0.4; charset=utf-8"
        exposition.write(summary, function(piece)
            if piece ~= "" then
                ngx.print(piece)
                ngx.flush(true)
            end
        end, o.yield)
        return ngx.exit(200)
    end

    return get_peers, get_metrics
end

return _M
