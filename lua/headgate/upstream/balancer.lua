--- The load balancer. It builds upstreams from the configuration that the daemon pushes. In nginx's balancer phase, it picks
-- a peer (an endpoint) for each try of a request, and decides whether a failed try is retried.
--
-- A retry must be granted in advance: nginx calls the balancer again only if the balancer has called set_more_tries() before the try
-- that fails. So first_try() and retry() each pick a peer, and also decide whether another try may follow. Start reading at _M.new().
--
-- Terms in this file (see also docs/internals/data-plane.md):
--   algorithm  a module with new(peers, previous, options), which returns a table with peers and pick(ctx)
--   picker     that table: an instance of an algorithm for one list of peers
--   runtime    the health, load and retry budget of an upstream's peers (runtime.lua)
--   budget     the retry budget, which limits the retries of all requests to an upstream together
--   policy     the timeouts and the number of tries of a route, encoded in $headgate_policy
--   mark       the value of $headgate_peer. It tells later phases which peer the request uses, or why the balancer gave up.
--   reconnect  a short connect timeout, which quickly abandons a connection that a NodePort has passed to a dead pod
--   dropped    a try that failed because the peer had already closed the keepalive connection
--   spare try  the extra try that most nginx builds grant by themselves after a dropped try
--   unsent     a try that failed before it sent any byte, for example because the connection was refused
--
-- The balancer uses these fields and methods of the runtime:
--   ready, draining     the lists of normal peers, and of the peers that get new requests only if no ready peer can
--   limited             true if there is a concurrency limit per peer
--   tracked             true if the requests in flight are counted per peer
--   policies            true if requests may have their own timeouts and retries
--   sync_health()       applies the ejections (temporary removals of failing peers) that other workers have published
--   enter(peer)         counts a request to a peer, or returns false if the peer is at its limit; leave(peer) undoes it
--   began()             counts a new request, and returns whether the retry budget promises it a retry
--   may_retry()         returns whether the retry budget promises one more retry
--   retry(is_free)      charges a retry to the budget unless it is free, and returns whether the retry is allowed
--   mark(peer, mark)    returns the new mark for a try that goes to the peer
--   failed(...)         records a failed try, and returns the new mark
--   has_left(address)   returns whether the peer was removed from the upstream
local affinity = require "headgate.upstream.affinity"
local chash = require "headgate.upstream.algorithm.chash"
local clusters = require "headgate.upstream.clusters"
local ewma = require "headgate.upstream.algorithm.ewma"
local least_conn = require "headgate.upstream.algorithm.least_conn"
local p2c = require "headgate.upstream.algorithm.p2c"
local random = require "headgate.upstream.algorithm.random"
local round_robin = require "headgate.upstream.algorithm.round_robin"
-- The parts of a mark's suffix. REFUSED is "-" and always comes last. TIMED_OUT is "t", and TOO_LARGE is "l".
local REFUSED = require("headgate.upstream.peers").REFUSED
local TIMED_OUT = require("headgate.upstream.peers").TIMED_OUT
local TOO_LARGE = require("headgate.upstream.peers").TOO_LARGE

local byte, format, gmatch = string.byte, string.format, string.gmatch
local rep, sub = string.rep, string.sub
local huge, max, min, tonumber = math.huge, math.max, math.min, tonumber

local _M = {}

local ALGORITHMS = {
    chash = chash, ewma = ewma, least_conn = least_conn, p2c = p2c, random = random,
    round_robin = round_robin,
}
-- The number of keepalive pools, and of different lengths of their names. They must match nginxconf.Pools and nginxconf.poolName.
local POOLS = 64
local POOL_NAME_LENGTHS = 8
-- A pool's name starts with two digits and an underscore, as in "07_http".
local POOL_NUMBER_DIGITS = 2
local UNDERSCORE = byte("_")
local DEFAULT_POLICY = { tries = 3 }
-- NGX_BUSY from ngx_core.h. The ngx API has no constant for it.
local BUSY = -3
-- The status of a try whose connection was refused or broke, and of one that took too long.
local BAD_GATEWAY, GATEWAY_TIMEOUT = 502, 504
local CONTENT_TOO_LARGE = 413
local UNAVAILABLE = 503
-- When the balancer gives up, it appends a suffix to the mark that says which status the client gets.
local SUFFIX_BY_STATUS = {
    [GATEWAY_TIMEOUT] = TIMED_OUT .. REFUSED, [CONTENT_TOO_LARGE] = TOO_LARGE .. REFUSED,
}
-- The statuses for which nginx can retry. writeDeclinedRetryHandler in gateway/nginxconf has the same list.
for _, status in ipairs({ 403, 404, 429, 500, 503 }) do
    SUFFIX_BY_STATUS[status] = status .. REFUSED
end
local STATUS_BY_SUFFIX = {}
for status, suffix in pairs(SUFFIX_BY_STATUS) do
    STATUS_BY_SUFFIX[suffix] = status
end
-- This many refused connections of a request do not count as tries. Without a limit, 2000 refusing
-- peers would block the worker for seconds.
local FREE_TRIES = 8
-- This many tries over keepalive connections that the peer has dropped do not count. Each uses up
-- one such connection. There is a limit, because the request itself may make the peer hang up.
local MAX_DROPPED_TRIES = 32
-- ngx.ctx.headgate_dropped counts a request's dropped tries, and how many of those sent no bytes. This is its default.
local NO_DROPPED_TRIES = { tries = 0, unsent = 0 }
local MAX_ACQUIRE_ROUNDS = 5
-- A metatable for a set of tried addresses. It makes every address that is not listed count as tried.
local ALL_TRIED = { __index = function() return true end }
-- With reconnect, this many connection attempts of a request time out early, and do not count. If a
-- third of the pods behind a NodePort are dead, 1 of 6500 requests needs more.
local RECONNECTS = 8
-- proxy_connect_timeout of nginx.conf, in seconds.
local DEFAULT_CONNECT_SECONDS = 5
-- The minimum idle timeout of an upgraded connection, such as a WebSocket.
local MIN_TUNNEL_IDLE_SECONDS = 3600
--- The prefix for the policy of a request that may become an upgraded connection.
_M.TUNNEL_POLICY_PREFIX = "~"

-- `subset` and `ketama` are for consistent hashing: the number of peers that share a key, and whether to hash like ingress-nginx.
local function algorithm_options(deps, config)
    return {
        random = deps.random, now = deps.now, load = deps.peers.load, subset = config.subset,
        hash = deps.crc32, ketama = config.sameEndpoints,
    }
end

--- Return the name of a keepalive pool. A worker assigns the pools round-robin, in the order in which it first uses the upstreams.
-- That spreads the upstreams evenly, and prefers the first pools, which nginx finds fastest.
local function pool_name(number)
    -- The underscores vary the names' lengths. nginx compares the length first when it searches for a pool, so it skips most names.
    return format("%02d_http", number) .. rep("_", number % POOL_NAME_LENGTHS)
end

--- Return the name of the keepalive pool that an upstream uses with a profile (a backend protocol with TLS and buffer settings).
-- @tparam table upstream built by builder()
-- @tparam string|nil profile_pool the result of model.Profile.Pool(): nil for the default pools, a suffix such as "_grpc"
--   that is appended to the upstream's pool number, or a complete name
-- @treturn string
function _M.pool(upstream, profile_pool)
    if not profile_pool then
        return upstream.pool
    end
    if byte(profile_pool) ~= UNDERSCORE then
        return profile_pool
    end
    local pools = upstream.pools
    if not pools then
        pools = {}
        upstream.pools = pools
    end
    local name = pools[profile_pool]
    if not name then
        name = sub(upstream.pool, 1, POOL_NUMBER_DIGITS) .. profile_pool
        pools[profile_pool] = name
    end
    return name
end

--- Return the status that the client really gets. nginx reports 502 whenever the balancer gives up, even after a timeout. The suffix of
-- the mark tells the real status: for example, "t-" stands for 504.
function _M.real_status(get, status)
    if status ~= BAD_GATEWAY then
        return status
    end
    local suffix = get("headgate_peer"):match("%w*%-$")
    return STATUS_BY_SUFFIX[suffix] or status
end

local function new_picker(algorithm, peers, previous, opts)
    return #peers > 0 and algorithm.new(peers, previous, opts) or nil
end

-- A typical upstream has four fields, and a fifth would double the size of its Lua table. So the default algorithm is in the metatable,
-- and builder() sets optional fields only if they are needed.
local DEFAULT_KIND = "round_robin"
local upstream_mt = { __index = { kind = DEFAULT_KIND } }

--- Return the function that builds an upstream from its pushed configuration, for state:kind("upstream").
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
--   ready, draining  the algorithm's instances for these peers; nil if there are no such peers
--   affinity         nil without session affinity
--   outside          true if some peers may not be pods; otherwise nil
--   reconnect        the short connect timeout in seconds, or nil; see model.Upstream
--   clusters         nil if the upstream is in only one cluster
function _M.builder(deps)
    local upstreams_seen = 0

    local function next_pool()
        upstreams_seen = upstreams_seen + 1
        return pool_name((upstreams_seen - 1) % POOLS)
    end

    return function(config, name, previous)
        local kind = config.algorithm or DEFAULT_KIND
        local algorithm = ALGORITHMS[kind]
        if not algorithm then
            return nil, "unknown algorithm " .. kind
        end
        local runtime = deps.peers:runtime(name, config)
        local opts = algorithm_options(deps, config)
        -- The new pickers inherit the state of the old ones, unless the algorithm has changed or the upstream spanned several clusters.
        local inherits = previous and previous.kind == kind and not previous.clusters
        local reusable = inherits and previous or {}
        local ready_picker
        if not config.clusters then -- With several clusters, clusters.attach() sets upstream.ready below.
            ready_picker = new_picker(algorithm, runtime.ready, reusable.ready, opts)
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
            upstream.id = name
            clusters.attach(upstream, config, previous, function(peers, before)
                return new_picker(algorithm, peers, before, opts)
            end, deps)
            runtime:set_observer(upstream.ready) -- passes response times to the algorithm, if it uses them
            return upstream
        end
        if #runtime.draining > 0 then
            upstream.draining = new_picker(algorithm, runtime.draining, reusable.draining, opts)
        end
        runtime:set_observer(upstream.ready)
        if config.cookie or config.clientIP or config.hash then
            upstream.id = name
            upstream.affinity = affinity.new(config, upstream, {
                previous = previous and previous.affinity, ngx = deps.ngx, random = deps.random,
                get = deps.get, now = deps.now, crc32 = deps.crc32, dict = deps.dict, group = deps.group,
            })
        end
        return upstream
    end
end

--- Pick a ready peer, or else a draining peer.
local function pick_in_order(upstream, ctx)
    local ready, draining = upstream.ready, upstream.draining
    local peer = ready and ready:pick(ctx)
    if not peer and draining then
        peer = draining:pick(ctx)
    end
    return peer or nil
end

--- Pick a peer by the algorithm. Draining peers are used when no ready peer is left. Blocked peers, such as ejected ones, are
-- the last resort, unless the upstream has a concurrency limit per peer.
-- @tparam table upstream built by builder()
-- @tparam table ctx tried: the set of addresses that have failed, or nil; key: the string to hash, or nil
-- @treturn table|nil the peer
function _M.pick(upstream, ctx)
    -- ctx.any tells the algorithm whether it may pick blocked peers.
    ctx.any = false
    local peer = pick_in_order(upstream, ctx)
    if peer or upstream.runtime.limited then
        return peer
    end
    ctx.any = true
    return pick_in_order(upstream, ctx)
end

--- Pick the peer to which the client's session is bound, or else pick by the algorithm.
local function pick_with_affinity(upstream, ctx)
    if upstream.affinity then
        return upstream.affinity:pick(upstream, ctx, _M.pick)
    end
    return _M.pick(upstream, ctx)
end

--- Pick a peer and count the request against it. If the peer is at its concurrency limit, enter() blocks it, and another is picked.
local function try_acquire_peer(upstream, ctx)
    local runtime = upstream.runtime
    for _ = 1, upstream.count do
        local peer = pick_with_affinity(upstream, ctx)
        if not peer or runtime:enter(peer) then
            return peer
        end
    end
end

--- Call try_acquire_peer up to MAX_ACQUIRE_ROUNDS times. Two workers that enter the same peers at the same time may both
-- find them full, although there is capacity: admission.lua has checked that before.
local function acquire_peer(upstream, ctx)
    local runtime = upstream.runtime
    runtime:sync_health()
    local peer = try_acquire_peer(upstream, ctx)
    if peer or not runtime.limited then
        return peer
    end
    for _ = 2, MAX_ACQUIRE_ROUNDS do
        runtime:sync_health()
        peer = try_acquire_peer(upstream, ctx)
        if peer then
            return peer
        end
    end
end

--- Parse a policy of the form "connect,send,read,tries,total", with timeouts in milliseconds, such as "5000,60000,60000,3,0".
-- An additional ",1" means that the connect timeout must not be shortened.
-- @treturn table tries; connect, send and read in seconds, or nil for nginx's defaults; total in seconds, or nil for no limit;
--   full_connect_timeout: true or nil
function _M.parse_policy(text)
    if text:sub(1, 1) == _M.TUNNEL_POLICY_PREFIX then
        local base = _M.parse_policy(text:sub(2))
        return {
            connect = base.connect or DEFAULT_CONNECT_SECONDS, tries = base.tries, total = base.total,
            send = math.max(base.send or 0, MIN_TUNNEL_IDLE_SECONDS), read = math.max(base.read or 0, MIN_TUNNEL_IDLE_SECONDS),
            full_connect_timeout = base.full_connect_timeout,
        }
    end
    local connect, send, read, tries, total, full_connect_timeout =
        text:match("^(%d+),(%d+),(%d+),(%d+),?(%d*),?(1?)$")
    if not tries then
        return DEFAULT_POLICY
    end
    total = tonumber(total) or 0
    return {
        connect = tonumber(connect) / 1000, send = tonumber(send) / 1000,
        read = tonumber(read) / 1000, tries = tonumber(tries),
        total = total > 0 and total / 1000 or nil,
        full_connect_timeout = full_connect_timeout == "1" or nil,
    }
end

--- Append a size limit for request bodies of unknown length to a policy. nginx.conf has only an upper bound for the limit
-- (model.BodyClass), so the balancer checks the exact limit after nginx has read the body.
-- @tparam string|nil policy see parse_policy()
function _M.with_body_limit(policy, bytes)
    return format("%s;%d", policy or "", bytes)
end

--- Read a policy that may have a limit for the body, which becomes its field max_body. An example is "5000,60000,60000,3,0;1048576".
local function parse_with_body_limit(text)
    local text_without_limit, bytes = text:match("^(.*);(%d+)$")
    local policy = _M.parse_policy(text_without_limit or text)
    if not bytes then
        return policy
    end
    -- Inherit from the policy instead of changing it, because it may be the shared DEFAULT_POLICY.
    return setmetatable({ max_body = tonumber(bytes) }, { __index = policy })
end

--- Parse $upstream_addr, such as "10.0.0.1:80, 10.0.0.2:80 : ".
-- @treturn table the set of tried addresses
-- @treturn string|nil the address of the last try
-- @treturn number the number of tries
function _M.parse_tried_addresses(upstream_addr)
    local tried = {}
    local n = 0
    local last
    for address in gmatch(upstream_addr or "", "[^%s,]+") do
        if address ~= ":" then
            tried[address] = true
            last = address
            n = n + 1
        end
    end
    return tried, last, n
end

--- The seconds that all tries together took, by $upstream_response_time ("0.001, 0.002 : -").
function _M.sum_response_times(times)
    local sum = 0
    for seconds in gmatch(times or "", "[%d.]+") do
        sum = sum + (tonumber(seconds) or 0)
    end
    return sum
end

--- Parse $upstream_bytes_sent, such as "0, 120 : ".
-- @treturn number how many tries sent nothing
-- @treturn boolean whether the last try sent nothing
function _M.count_unsent_tries(bytes)
    local count, last_was_unsent = 0, nil
    for sent in gmatch(bytes or "", "%d+") do
        last_was_unsent = sent == "0"
        count = count + (last_was_unsent and 1 or 0)
    end
    return count, last_was_unsent == true
end

--- How many tries timed out without a connection.
-- @tparam string statuses $upstream_status
-- @tparam string connect_times $upstream_connect_time
-- @treturn number
-- @treturn boolean whether the last try timed out in that way
function _M.count_connect_timeouts(statuses, connect_times)
    local count, last_timed_out = 0, false
    -- Both variables have one value per try. "-" means that the try never connected, or has no status yet.
    local next_connect_time = gmatch(connect_times or "", "[%d.-]+")
    for status in gmatch(statuses or "", "[%d-]+") do
        local connected = next_connect_time() ~= "-"
        if status ~= "-" then
            last_timed_out = not connected and tonumber(status) == GATEWAY_TIMEOUT
            count = count + (last_timed_out and 1 or 0)
        end
    end
    return count, last_timed_out
end

--- Return the upstream's short connect timeout in seconds, or a false value if it does not apply. It applies if the policy allows a
-- second try, does not forbid shortening, and has no timeout that is already as short.
local function short_connect_timeout(upstream, policy)
    local short_timeout = upstream.reconnect
    if not short_timeout or policy.tries <= 1 or policy.full_connect_timeout then
        return false
    end
    local normal_timeout = min(policy.connect or DEFAULT_CONNECT_SECONDS, policy.total or huge)
    return short_timeout < normal_timeout and short_timeout
end

--- Create the handler of the balancer phase. nginx calls it before each try.
-- @tparam table deps
--   ngx               the ngx API
--   api               ngx.balancer
--   get               reads an nginx variable
--   handover          knows which upstream the router has chosen; see route/handover.lua
--   state, upstreams  the pushed state and its upstreams; see shared/state.lua
--   spare             spare.given says whether nginx grants an extra try for a dropped keepalive connection; see spare_try.lua
--   used_keepalive    function() reports whether the last try reused a connection, or nil if unknown; see ffi/peer.lua
--   policy_tries      optional; applies a route's backend policy (back-off, sessions, TLS) to each try; see policy/tries.lua
--   claim             optional; returns the upstream of a request that goes through the cache; see cached.lua
--   timeout_is_final  optional; function() reports that the current request must not be retried after a read timeout
-- @treturn function
function _M.new(deps)
    local ngx, get, api = deps.ngx, deps.get, deps.api
    local state, upstreams, routed_upstream = deps.state, deps.upstreams, deps.handover.upstream
    local spare, policy_tries = deps.spare, deps.policy_tries or {}
    -- A cache of parsed policies. It stays small, because policies come only from pushed routes, and most routes share them.
    local policies = { [""] = DEFAULT_POLICY }
    -- The context that the algorithms' pick() reads: `any` allows blocked peers, `tried` is the set of addresses to avoid, `key` is
    -- the text to hash, and `cluster` restricts the choice to one cluster. The session affinity sets the last two.
    -- One table serves all requests, because the phase cannot yield. It has all fields from the start, or each request would resize it.
    local ctx = { any = false, tried = false, key = false, cluster = false }

    local function policy_of(runtime)
        if not runtime.policies then
            return DEFAULT_POLICY
        end
        local text = get("headgate_policy") or ""
        local policy = policies[text]
        if not policy then
            policy = parse_with_body_limit(text)
            policies[text] = policy
        end
        return policy
    end

    -- Make nginx send the next try to a peer. The mark remembers the peer, so that its count is decremented when the try ends.
    local function use_peer(runtime, peer, mark)
        local ok, err = api.set_current_peer(peer.address)
        if not ok then
            if runtime.tracked then
                runtime:leave(peer)
            end
            ngx.log(ngx.ERR, "endpoint ", peer.address, " of ", routed_upstream(), ": ", err)
            return
        end
        if runtime.tracked then
            ngx.var.headgate_peer = runtime:mark(peer, mark or get("headgate_peer") or "")
        end
    end

    --- Give up on the request. nginx responds with 502 for the exit code BUSY, and with 500 for any other code.
    -- An error_page in nginx.conf then replaces the 502 with the status that the mark's suffix stands for.
    local function refuse(mark, status)
        ngx.var.headgate_peer = mark .. (SUFFIX_BY_STATUS[status] or REFUSED)
        return ngx.exit(BUSY)
    end

    local function first_try(upstream)
        local runtime = upstream.runtime
        local policy = policy_of(runtime)
        local length = policy.max_body and tonumber(get("content_length"))
        if length and length > policy.max_body then
            ngx.log(ngx.ERR, "client sent too large chunked body: ", length, " bytes")
            return refuse(get("headgate_peer") or "", CONTENT_TOO_LARGE)
        end
        ctx.tried, ctx.key = nil, nil
        local peer = acquire_peer(upstream, ctx)
        if not peer then
            -- Without a peer, nginx normally uses the pool's fallback server, which responds with 503. Several clusters are an exception.
            -- An administrator's test request may select, by a header, a cluster that has no peers. Refuse it here, because over TLS
            -- the pool's fallback server would cause a 502 instead of a 503.
            return upstream.clusters and refuse(get("headgate_peer") or "", UNAVAILABLE)
        end
        local short_timeout = upstream.reconnect and short_connect_timeout(upstream, policy)
        if short_timeout or policy.connect then
            api.set_timeouts(short_timeout or policy.connect, policy.send, policy.read)
        end
        -- Grant one more try at a time. If no try is left, nginx passes the peer's response to the client. If a granted retry is
        -- refused later, only the status of that response is preserved.
        local budget_allows_retry = runtime:began()
        local may_try_other_peer = policy.tries > 1 and upstream.count > 1
        -- Without a spare try, nginx would not repeat a dropped try by itself.
        local wants_second_try = may_try_other_peer or not spare.given
        -- A shortened connect timeout always needs a second try.
        if (budget_allows_retry and wants_second_try) or short_timeout then
            api.set_more_tries(1)
        end
        return use_peer(runtime, peer)
    end

    --- Report whether the last try failed on a reused keepalive connection before any byte of the response arrived.
    -- The peer had then closed or forgotten that connection, which says nothing about the peer's health.
    local function was_dropped(failure, status)
        local earlier_drops = (ngx.ctx.headgate_dropped or NO_DROPPED_TRIES).tries
        local is_connection_error = failure == "failed" and status == BAD_GATEWAY
        if not is_connection_error or earlier_drops >= MAX_DROPPED_TRIES then
            return false
        end
        local last_bytes_received = (get("upstream_bytes_received") or ""):match("(%d+)%D*$")
        if last_bytes_received ~= "0" then
            return false
        end
        local was_reused = deps.used_keepalive()
        if was_reused == nil then
            -- Reuse is unknown, so assume it if the try had a connection (its connect time is not "-"). Guess only once per request,
            -- and only if this nginx does not grant the extra try by itself.
            if earlier_drops > 0 or spare.given then
                return false
            end
            local last_connect_time = (get("upstream_connect_time") or ""):match("([%d.-]+)[%s,:]*$")
            return last_connect_time ~= "-"
        end
        return was_reused
    end

    --- Repeat a try that failed on a dropped connection. It does not count as a try, against the retry budget, or as a peer's failure.
    local function repeat_dropped(upstream, tried, last_address, mark)
        local runtime = upstream.runtime
        if policy_of(runtime).tries > 1 then
            ctx.tried = tried
        else
            -- A route with one try forbids other peers, so mark every address as tried except the last one.
            ctx.tried = setmetatable({ [last_address] = false }, ALL_TRIED)
        end
        ctx.key = nil
        local peer = acquire_peer(upstream, ctx)
        if not peer then
            -- No untried peer is available, so allow all peers.
            ctx.tried = nil
            peer = acquire_peer(upstream, ctx)
        end
        if not peer then
            return refuse(mark, BAD_GATEWAY)
        end
        runtime:note("retries") -- for the metrics
        if not spare.given then
            api.set_more_tries(1)
        end
        return use_peer(runtime, peer, mark)
    end

    -- Handle a failed try: pick the next peer, or give up. Not every try counts against the policy. For example, a request meets a
    -- dropped connection, then a refused connection, and then a read timeout. It has used only one of its tries.
    --   failure       "failed" or "next", from ngx.balancer.get_last_failure(); "next" means that a response's status caused the retry
    --   last_dropped  the result of was_dropped()
    --   must_give_up  true if the backend policy forbids another try
    local function retry(upstream, failure, status, last_dropped, must_give_up)
        local runtime = upstream.runtime
        local tried, last_address, tries = _M.parse_tried_addresses(get("upstream_addr"))
        local dropped = ngx.ctx.headgate_dropped or NO_DROPPED_TRIES
        -- Record the failure, which may eject the peer. For a dropped try, pass no address, because the peer is not at fault.
        local blamed_address
        if not last_dropped then
            blamed_address = last_address
        end
        local mark = runtime:failed(blamed_address, status, get("upstream_header_time"), get("headgate_peer") or "")
        if must_give_up then
            return refuse(mark, status)
        end
        local policy = policy_of(runtime)
        local out_of_time = policy.total and _M.sum_response_times(get("upstream_response_time")) >= policy.total
        local unsent, last_unsent = _M.count_unsent_tries(get("upstream_bytes_sent"))
        -- Some requests must not be repeated after a read timeout. The pod has the request and may still be working on it, unless the
        -- pod is known to be gone.
        local was_read_timeout = status == GATEWAY_TIMEOUT and not last_unsent
        local must_not_repeat = was_read_timeout and deps.timeout_is_final and deps.timeout_is_final()
        if must_not_repeat and not runtime:has_left(last_address) then
            return refuse(mark, status)
        end
        if last_dropped and not out_of_time then
            ngx.ctx.headgate_dropped = {
                tries = dropped.tries + 1, unsent = dropped.unsent + (last_unsent and 1 or 0),
            }
            -- A dropped connection is no reason to leave a session's peer, or a cluster. So the last peer does not count as tried. If
            -- all tries so far were dropped, no peer does.
            if upstream.affinity then
                local all_tries_dropped = tries <= dropped.tries + 1 -- `dropped` does not include the last try
                if all_tries_dropped then
                    tried = {}
                end
                tried[last_address] = nil
            end
            return repeat_dropped(upstream, tried, last_address, mark)
        end
        -- Work out which of the tries so far count against the policy. Dropped tries and early timeouts are subtracted from `unsent`,
        -- so that no try is discounted twice.
        unsent = unsent - dropped.unsent
        -- An "early timeout" is a connection attempt that ended at the short connect timeout. It does not count as a try.
        local short_timeout = short_connect_timeout(upstream, policy)
        local early_timeouts, last_was_early = 0, false
        if short_timeout then
            early_timeouts, last_was_early = _M.count_connect_timeouts(get("upstream_status"), get("upstream_connect_time"))
            -- Only the first RECONNECTS of them are exempt.
            if early_timeouts > RECONNECTS then
                early_timeouts = RECONNECTS
                last_was_early = false
            end
            unsent = max(0, unsent - early_timeouts)
        end
        -- A refused connection put no load on a peer and sent nothing, so it counts neither as a
        -- try nor against the budget. In a rollout, half of the peers may refuse before their
        -- removal is pushed.
        unsent = min(unsent, FREE_TRIES)
        local is_free_refusal = last_unsent and status == BAD_GATEWAY and unsent < FREE_TRIES
        local is_free = last_was_early or is_free_refusal
        -- counted_tries still includes the refused connections, because each of them has used up a peer. So the code below compares
        -- counted_tries with the number of peers, and subtracts `unsent` before it compares with the policy. In the example above
        -- this function, tries is 3, counted_tries is 2 and unsent is 1.
        local counted_tries = tries - early_timeouts - dropped.tries
        local peer_removed = upstream.reconnect and runtime:has_left(last_address)
        -- first_try() asks for one more try regardless of the policy if the timeout is short, or if nginx grants no extra try for a
        -- dropped connection. Other kinds of failure must not use that try, so check the policy's limit here.
        local got_extra_try = short_timeout or not spare.given
        -- With "next", the response's status caused the retry, and nginx has already discarded that response.
        -- The retry must then go ahead, so that the client gets a response.
        if got_extra_try and not last_was_early and failure ~= "next" then
            local earlier_unsent = last_unsent and unsent - 1 or unsent
            local none_untried = counted_tries >= upstream.count and not peer_removed
            if none_untried or counted_tries - earlier_unsent >= policy.tries then -- no peer is left, or the policy has no try left
                return refuse(mark, status)
            end
        end
        -- When pods are found to be unreachable, all requests that wait for them are aborted at once. These retries do not use the
        -- budget, because a removed peer gets no further requests and so cannot cause more retries.
        is_free = is_free or peer_removed
        if out_of_time or not runtime:retry(is_free) then
            return refuse(mark, status)
        end
        -- The retry is allowed. Pick a peer that has not been tried.
        ctx.tried, ctx.key = tried, nil
        local peer = acquire_peer(upstream, ctx)
        if not peer and tries >= upstream.count then
            -- All peers have been tried. Allow them again, because some of those tries may only have been dropped.
            ctx.tried = nil
            peer = acquire_peer(upstream, ctx)
        end
        if not peer then
            return refuse(mark, status)
        end
        -- Decide whether yet another try may follow this one. Even the last untried peer may need a further try, because it may be a
        -- NodePort that passes the connection to a dead pod.
        local may_reconnect = short_timeout and early_timeouts < RECONNECTS and failure ~= "next"
        local policy_has_try_left = counted_tries - unsent + 1 < policy.tries -- the 1 is the try that starts now
        local allow_more = last_was_early and failure ~= "next" -- An early timeout always allows another try.
        if not allow_more and policy_has_try_left then
            local untried_peer_remains = counted_tries + 1 < upstream.count
            if untried_peer_remains then
                -- After a free retry, the budget's earlier promise is still unused.
                allow_more = is_free or runtime:may_retry()
            end
            if may_reconnect and upstream.count > 1 then
                allow_more = true
            end
        end
        if allow_more then
            api.set_more_tries(1)
        end
        if short_timeout then
            -- Keep the short timeout only while another try can follow. The last try gets the full connect timeout.
            if allow_more and early_timeouts < RECONNECTS then
                api.set_timeouts(short_timeout)
            else
                api.set_timeouts(policy.connect or DEFAULT_CONNECT_SECONDS)
            end
        end
        return use_peer(runtime, peer, mark)
    end

    return function()
        -- If no peer is set, nginx uses the pool's fallback server, which responds with 503.
        local id = routed_upstream()
        if not id and deps.claim then
            id = deps.claim()
        end
        id = id or ""
        -- If the upstream was deleted after the request was routed, last() still returns its final version.
        local upstream = upstreams:get(id, state:stamp()) or upstreams:last(id)
        if not upstream or upstream.count == 0 then
            return
        end
        local failure, status = api.get_last_failure()
        local dropped = failure and was_dropped(failure, status)
        local must_give_up
        -- `used` stays false until this worker has seen a request with a backend policy. balance() may replace the upstream with a
        -- view of it that applies the policy.
        if policy_tries.used then
            upstream, must_give_up = policy_tries.balance(upstream, failure, dropped)
        end
        if failure then
            return retry(upstream, failure, status, dropped, must_give_up)
        end
        return first_try(upstream)
    end
end

return _M
