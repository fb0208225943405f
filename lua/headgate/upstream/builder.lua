--- Turns the configuration that the daemon pushes into upstreams.
local adaptive = require "headgate.upstream.algorithm.adaptive"
local affinity = require "headgate.upstream.affinity"
local chash = require "headgate.upstream.algorithm.chash"
local clusters = require "headgate.upstream.clusters"
local ewma = require "headgate.upstream.algorithm.ewma"
local keepalive_pools = require "headgate.upstream.keepalive_pools"
local least_conn = require "headgate.upstream.algorithm.least_conn"
local p2c = require "headgate.upstream.algorithm.p2c"
local random = require "headgate.upstream.algorithm.random"
local round_robin = require "headgate.upstream.algorithm.round_robin"

local _M = {}

-- An algorithm's new(peers, previous, options) returns a "picker" for a list of peers. picker:pick(ctx) chooses one of them for a try.
-- `ctx` has the constraints of that try, such as the addresses that have already failed.
local ALGORITHMS = {
    adaptive = adaptive, chash = chash, ewma = ewma, least_conn = least_conn, p2c = p2c, random = random,
    round_robin = round_robin,
}

local function algorithm_options(deps, config, id)
    return {
        random = deps.random, now = deps.now, load = deps.peers.load,
        backlog = deps.peers.backlog, upstream_id = id,
        subset = config.subset, -- for consistent hashing: the number of peers over which the requests with one key are spread
        hash = deps.crc32,
        ketama = config.sameEndpoints, -- for consistent hashing: true to map keys to the same peers as ingress-nginx
    }
end

local function new_picker(algorithm, peers, previous, opts)
    return #peers > 0 and algorithm.new(peers, previous, opts) or nil
end

-- A typical upstream has four fields, and a fifth would double the size of its Lua table. So the default algorithm is not stored in each
-- upstream, but inherited from a metatable. For the same reason, the builder sets optional fields only if they are needed.
local DEFAULT_KIND = "adaptive"
local upstream_mt = { __index = { kind = DEFAULT_KIND } }

--- Return the function that builds an upstream from its pushed configuration. Its arguments are the configuration, the upstream's ID,
-- and the previous version of the upstream, if there is one.
-- @tparam table deps
--   crc32                  function(string) returns a number
--   random                 math.random
--   now                    function() returns monotonic seconds
--   peers                  see peers.lua
--   activity               see clusters/activity.lua
--   ngx, get, dict, group  see affinity.lua
-- @treturn function which returns upstreams with these fields:
--   kind             the name of the algorithm
--   count            the number of peers
--   pool             the name of the keepalive pool
--   runtime          see runtime.lua
--   ready            the picker for the normal peers, or nil if there are none
--   draining         the picker for peers that get new requests only if no ready peer can, such as terminating pods; or nil
--   affinity         nil without session affinity
--   outside          true if some peers may be outside the cluster, as with an ExternalName Service; otherwise nil
--   reconnect        the short connect timeout for NodePort peers in seconds, or nil
--   clusters         nil if the upstream is in only one cluster
function _M.new(deps)
    local upstreams_seen = 0

    local function next_pool()
        upstreams_seen = upstreams_seen + 1
        return keepalive_pools.name(upstreams_seen - 1)
    end

    return function(config, id, previous)
        local kind = config.algorithm or DEFAULT_KIND
        local algorithm = ALGORITHMS[kind]
        if not algorithm then
            return nil, "unknown algorithm " .. kind
        end
        local runtime = deps.peers:runtime(id, config)
        local opts = algorithm_options(deps, config, id)
        -- A new picker takes over the state of the previous version's picker, such as its place in the round robin. It cannot if the
        -- algorithm has changed, or if the previous version spanned several clusters.
        local can_take_over_state = previous and previous.kind == kind and not previous.clusters
        local previous_pickers = can_take_over_state and previous or {}
        local ready_picker
        if not config.clusters then
            ready_picker = new_picker(algorithm, runtime.ready, previous_pickers.ready, opts)
        end
        local upstream = setmetatable({
            runtime = runtime,
            ready = ready_picker,
            count = #runtime.ready + #runtime.draining,
            pool = previous and previous.pool or next_pool(),
        }, upstream_mt)
        if kind ~= DEFAULT_KIND then
            upstream.kind = kind
        end
        if config.outside then
            upstream.outside = true
        end
        if config.reconnectMs then
            upstream.reconnect = config.reconnectMs / 1000
        end
        if config.clusters then
            upstream.id = id
            clusters.attach(upstream, config, previous, function(peers, previous_picker)
                return new_picker(algorithm, peers, previous_picker, opts)
            end, deps)
            runtime:set_observer(upstream.ready)
            return upstream
        end
        if #runtime.draining > 0 then
            upstream.draining = new_picker(algorithm, runtime.draining, previous_pickers.draining, opts)
        end
        runtime:set_observer(upstream.ready)
        local has_affinity = config.cookie or config.clientIP or config.hash
        if has_affinity then
            upstream.id = id -- only clusters and affinities read the ID
            upstream.affinity = affinity.new(config, upstream, {
                previous = previous and previous.affinity, ngx = deps.ngx, random = deps.random,
                get = deps.get, now = deps.now, crc32 = deps.crc32, dict = deps.dict, group = deps.group,
                saved_bindings = deps.saved_bindings,
            })
        end
        return upstream
    end
end

return _M
