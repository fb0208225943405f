--- Builds upstreams, and picks their peers in the balancer phase. An algorithm is a module with
-- new(peers, previous, options), which gives a table with peers and pick(ctx).
-- docs/internals/data-plane.md describes these.
local affinity = require "headgate.upstream.affinity"
local chash = require "headgate.upstream.algorithm.chash"
local clusters = require "headgate.upstream.clusters"
local ewma = require "headgate.upstream.algorithm.ewma"
local least_conn = require "headgate.upstream.algorithm.least_conn"
local p2c = require "headgate.upstream.algorithm.p2c"
local random = require "headgate.upstream.algorithm.random"
local round_robin = require "headgate.upstream.algorithm.round_robin"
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
-- nginxconf.Pools, and what makes their names differ in length (nginxconf.poolName).
local POOLS = 64
local LENGTHS = 8
-- Of a name such as "07_http".
local SHARD_DIGITS, UNDERSCORE = 2, byte("_")
local DEFAULT_POLICY = { tries = 3 }
-- ngx_core.h; ngx has no name for it.
local BUSY = -3
-- The status of a try whose connection was refused or broke, and of one that took too long.
local BAD_GATEWAY, GATEWAY_TIMEOUT = 502, 504
local CONTENT_TOO_LARGE = 413
local UNAVAILABLE = 503
-- How the mark of a refused request ends, by the status that its client is to get, and the reverse.
local ENDINGS = {
    [GATEWAY_TIMEOUT] = TIMED_OUT .. REFUSED, [CONTENT_TOO_LARGE] = TOO_LARGE .. REFUSED,
}
-- The statuses for which nginx can retry. refusedRetry in gateway/nginxconf has the same list.
for _, status in ipairs({ 403, 404, 429, 500, 503 }) do
    ENDINGS[status] = status .. REFUSED
end
local STATUSES = {}
for status, ending in pairs(ENDINGS) do
    STATUSES[ending] = status
end
-- This many refused connections of a request do not count as tries. Without a limit, 2000 refusing
-- peers would block the worker for seconds.
local FREE_TRIES = 8
-- This many tries over keepalive connections that the peer has dropped do not count. Each uses up
-- one such connection. There is a limit, because the request itself may make the peer hang up.
local DROPPED_TRIES = 32
local NONE_DROPPED = { tries = 0, unsent = 0 }
local ROUNDS = 5
local ALL_TRIED = { __index = function() return true end }
-- With reconnect, this many connection attempts of a request time out early, and do not count. If a
-- third of the pods behind a NodePort are dead, 1 of 6500 requests needs more.
local RECONNECTS = 8
-- proxy_connect_timeout of nginx.conf, in seconds.
local CONNECT = 5
-- How long an upgraded connection may at least be silent, in seconds.
local TUNNEL = 3600
--- Goes before the policy of a request that may become such a connection.
_M.OF_TUNNEL = "~"

local function options(o, decoded)
    return {
        random = o.random, now = o.now, load = o.peers.load, subset = decoded.subset,
        hash = o.crc32, ketama = decoded.sameEndpoints,
    }
end

--- The pools are given out in the order in which a worker meets the upstreams: nginx finds the
-- first ones first, and each serves as many upstreams as the next.
local function pool_of(number)
    return format("%02d_http", number) .. rep("_", number % LENGTHS)
end

--- The keepalive pool of an upstream for a profile.
-- @tparam table upstream of builder()
-- @tparam string|nil own what model.Profile.Pool() gave: nil for the common ones, "_…" for others
--   that are numbered as these are, or a whole name
-- @treturn string
function _M.pool(upstream, own)
    if not own then
        return upstream.pool
    end
    if byte(own) ~= UNDERSCORE then
        return own
    end
    local pools = upstream.pools
    if not pools then
        pools = {}
        upstream.pools = pools
    end
    local name = pools[own]
    if not name then
        name = sub(upstream.pool, 1, SHARD_DIGITS) .. own
        pools[own] = name
    end
    return name
end

--- nginx reports 502 whenever the balancer refuses a try, even after a timeout. Correct that.
function _M.real_status(get, status)
    return status == BAD_GATEWAY and STATUSES[get("headgate_peer"):match("%w*%-$")] or status
end

local function make(algorithm, peers, previous, opts)
    return #peers > 0 and algorithm.new(peers, previous, opts) or nil
end

-- Defaults live in the metatable, because a fifth field doubles the size of a Lua table.
local DEFAULT_KIND = "round_robin"
local upstream_mt = { __index = { kind = DEFAULT_KIND } }

--- Make the build function of state:kind("upstream").
-- @tparam table o crc32: function(string) number; random: as math.random; now: function() monotonic
--   seconds; peers: see peers.lua; ngx: for affinity; activity: see clusters/activity.lua
-- @treturn function its values have kind, count (of peers), pool, runtime, ready and draining (nil
--   without peers), affinity (nil without), outside (nil where all peers are pods),
--   reconnect (seconds, or nil: see model.Upstream), clusters (nil with one cluster)
function _M.builder(o)
    local met = 0

    local function next_pool()
        met = met + 1
        return pool_of((met - 1) % POOLS)
    end

    return function(decoded, name, previous)
        local kind = decoded.algorithm or DEFAULT_KIND
        local algorithm = ALGORITHMS[kind]
        if not algorithm then
            return nil, "unknown algorithm " .. kind
        end
        local runtime = o.peers:runtime(name, decoded)
        local opts = options(o, decoded)
        local same = previous and previous.kind == kind and not previous.clusters and previous or {}
        local upstream = setmetatable({
            runtime = runtime,
            ready = not decoded.clusters and make(algorithm, runtime.ready, same.ready, opts)
                or nil,
            count = #runtime.ready + #runtime.draining,
            pool = previous and previous.pool or next_pool(),
        }, upstream_mt)
        if kind ~= DEFAULT_KIND then
            upstream.kind = kind
        end
        if decoded.outside then
            upstream.outside = true
        end
        if decoded.reconnectMs then
            upstream.reconnect = decoded.reconnectMs / 1000
        end
        if decoded.clusters then
            upstream.id = name
            clusters.attach(upstream, decoded, previous, function(peers, before)
                return make(algorithm, peers, before, opts)
            end, o)
            runtime:observe_by(upstream.ready)
            return upstream
        end
        if #runtime.draining > 0 then
            upstream.draining = make(algorithm, runtime.draining, same.draining, opts)
        end
        runtime:observe_by(upstream.ready)
        if decoded.cookie or decoded.clientIP or decoded.hash then
            upstream.id = name
            upstream.affinity = affinity.new(decoded, upstream, {
                previous = previous and previous.affinity, ngx = o.ngx, random = o.random,
                get = o.get, now = o.now, crc32 = o.crc32, dict = o.dict, group = o.group,
            })
        end
        return upstream
    end
end

local function pick_in_order(upstream, ctx)
    local ready, draining = upstream.ready, upstream.draining
    return ready and ready:pick(ctx) or draining and draining:pick(ctx) or nil
end

--- Pick a peer by the algorithm. Draining ones serve when no ready one is left, blocked ones when
-- all others were tried.
-- @tparam table upstream of builder()
-- @tparam table ctx tried: set of addresses that failed, or nil; key: string, or nil
-- @treturn table|nil the peer
function _M.pick(upstream, ctx)
    ctx.any = false
    local peer = pick_in_order(upstream, ctx)
    if peer or upstream.runtime.limited then
        return peer
    end
    ctx.any = true
    return pick_in_order(upstream, ctx)
end

--- Pick a peer as pick() does, but ask first to which one the client is bound.
local function pick_bound(upstream, ctx)
    if upstream.affinity then
        return upstream.affinity:pick(upstream, ctx, _M.pick)
    end
    return _M.pick(upstream, ctx)
end

--- Take a peer: one that is full is blocked by enter() and another one is picked.
local function take_once(upstream, ctx)
    local runtime = upstream.runtime
    for _ = 1, upstream.count do
        local peer = pick_bound(upstream, ctx)
        if not peer or runtime:enter(peer) then
            return peer
        end
    end
end

--- Take a peer. Two workers that enter the same peers at once may both find them full. The router
-- admitted them because there is capacity, so they try again.
local function take(upstream, ctx)
    local runtime = upstream.runtime
    runtime:look()
    local peer = take_once(upstream, ctx)
    if peer or not runtime.limited then
        return peer
    end
    for _ = 2, ROUNDS do
        runtime:look()
        peer = take_once(upstream, ctx)
        if peer then
            return peer
        end
    end
end

--- Read a policy: "connect,send,read,tries,total", times in milliseconds; then ",1" if the
-- connect time-out must not be shortened.
-- @treturn table tries; connect, send, read, total in seconds, nil for nginx's own or no bound;
--   full_connect_timeout: true or nil
function _M.parse_policy(text)
    if text:sub(1, 1) == _M.OF_TUNNEL then
        local own = _M.parse_policy(text:sub(2))
        return {
            connect = own.connect or CONNECT, tries = own.tries, total = own.total,
            send = math.max(own.send or 0, TUNNEL), read = math.max(own.read or 0, TUNNEL),
            full_connect_timeout = own.full_connect_timeout,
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

--- Add to a policy how many bytes a body of unknown length may have. nginx.conf has only an upper
-- bound for it (model.BodyClass), so the balancer checks it when nginx has read the body.
-- @tparam string|nil policy see parse_policy()
function _M.with_body_limit(policy, bytes)
    return format("%s;%d", policy or "", bytes)
end

--- Read a policy that may have a limit for the body, which becomes its field max_body.
local function parse_with_body_limit(text)
    local rest, bytes = text:match("^(.*);(%d+)$")
    local policy = _M.parse_policy(rest or text)
    return bytes and setmetatable({ max_body = tonumber(bytes) }, { __index = policy }) or policy
end

--- The addresses in $upstream_addr ("10.0.0.1:80, 10.0.0.2:80 : ").
-- @treturn table set of them
-- @treturn string|nil the last one
-- @treturn number how many there are
function _M.tried(upstream_addr)
    local tried, last, n = {}, nil, 0
    for address in gmatch(upstream_addr or "", "[^%s,]+") do
        if address ~= ":" then
            tried[address], last, n = true, address, n + 1
        end
    end
    return tried, last, n
end

--- The seconds that all tries together took, by $upstream_response_time ("0.001, 0.002 : -").
function _M.spent(times)
    local sum = 0
    for seconds in gmatch(times or "", "[%d.]+") do
        sum = sum + (tonumber(seconds) or 0)
    end
    return sum
end

--- What $upstream_bytes_sent reports ("0, 120 : ").
-- @treturn number how many tries sent nothing
-- @treturn boolean the last one did not
function _M.unsent(bytes)
    local n, last = 0, nil
    for sent in gmatch(bytes or "", "%d+") do
        last = sent == "0"
        n = n + (last and 1 or 0)
    end
    return n, last == true
end

--- How many tries timed out without a connection.
-- @tparam string statuses $upstream_status
-- @tparam string connect_times $upstream_connect_time
-- @treturn number
-- @treturn boolean the last one did
function _M.unanswered(statuses, connect_times)
    local n, last = 0, false
    local connects = gmatch(connect_times or "", "[%d.-]+")
    for status in gmatch(statuses or "", "[%d-]+") do
        local connected = connects() ~= "-"
        if status ~= "-" then
            last = not connected and tonumber(status) == GATEWAY_TIMEOUT
            n = n + (last and 1 or 0)
        end
    end
    return n, last
end

--- The short connect time-out of an upstream, if the route allows another try after it.
local function reconnect_of(upstream, policy)
    local short = upstream.reconnect
    return short and policy.tries > 1 and not policy.full_connect_timeout
        and short < min(policy.connect or CONNECT, policy.total or huge) and short
end

--- Make the function of the balancer phase.
-- @tparam table o ngx, api: ngx.balancer; get: reads variables of nginx; handover: see
--   handover.lua; state, upstreams; spare: see spare_try.lua; policy_tries: see delivery/, or nil;
--   was_kept: see ffi/peer.lua; claim: see cached.lua, or nil; timeout_is_final: function()
--   reports that the current request must not be repeated after a read timeout, or nil
-- @treturn function
function _M.new(o)
    local ngx, get, api = o.ngx, o.get, o.api
    local state, upstreams, handed = o.state, o.upstreams, o.handover.upstream
    local spare, policy_tries = o.spare, o.policy_tries or {}
    -- Policies come from routes, and few differ: at most as many as were ever pushed.
    local policies = { [""] = DEFAULT_POLICY }
    -- One table serves all requests, because the phase cannot yield. It has all fields from the
    -- start, or each request would resize it.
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

    local function set(runtime, peer, mark)
        local ok, err = api.set_current_peer(peer.address)
        if not ok then
            if runtime.tracked then
                runtime:leave(peer)
            end
            ngx.log(ngx.ERR, "endpoint ", peer.address, " of ", handed(), ": ", err)
            return
        end
        if runtime.tracked then
            ngx.var.headgate_peer = runtime:mark(peer, mark or get("headgate_peer") or "")
        end
    end

    --- Give up. nginx answers 502 for this code, and 500 for any other. An error_page of
    -- nginx.conf turns it into the status of the last try, or into 413.
    local function refuse(mark, status)
        ngx.var.headgate_peer = mark .. (ENDINGS[status] or REFUSED)
        return ngx.exit(BUSY)
    end

    local function first(upstream)
        local runtime = upstream.runtime
        local policy = policy_of(runtime)
        local length = policy.max_body and tonumber(get("content_length"))
        if length and length > policy.max_body then
            ngx.log(ngx.ERR, "client sent too large chunked body: ", length, " bytes")
            return refuse(get("headgate_peer") or "", CONTENT_TOO_LARGE)
        end
        ctx.tried, ctx.key = nil, nil
        local peer = take(upstream, ctx)
        if not peer then
            -- A test may name a cluster without peers. Over TLS, the pool's own server gives 502.
            return upstream.clusters and refuse(get("headgate_peer") or "", UNAVAILABLE)
        end
        local short = upstream.reconnect and reconnect_of(upstream, policy)
        if short or policy.connect then
            api.set_timeouts(short or policy.connect, policy.send, policy.read)
        end
        -- Grant one more try at a time, and only while the budget has one. Without a try left,
        -- nginx passes the peer's response on. A retry that is refused later keeps only the status.
        if runtime:began() and (policy.tries > 1 and upstream.count > 1 or not spare.given)
            or short then
            api.set_more_tries(1)
        end
        return set(runtime, peer)
    end

    --- Did the last try break on a kept connection before a byte of an answer? Its peer had closed
    -- or forgotten that connection, which says nothing of the peer's health.
    local function was_dropped(failure, status)
        local before = (ngx.ctx.headgate_dropped or NONE_DROPPED).tries
        if failure ~= "failed" or status ~= BAD_GATEWAY or before >= DROPPED_TRIES
            or (get("upstream_bytes_received") or ""):match("(%d+)%D*$") ~= "0" then
            return false
        end
        local kept = o.was_kept()
        if kept == nil then -- a guess, for the one try that nginx would not grant by itself
            return before == 0 and not spare.given
                and (get("upstream_connect_time") or ""):match("([%d.-]+)[%s,:]*$") ~= "-"
        end
        return kept
    end

    --- Repeat a try over a dropped connection. It counts for nothing: neither among the tries, nor
    -- against the budget or the peer.
    local function repeat_dropped(upstream, tried, last, mark)
        local runtime = upstream.runtime
        -- A route with one try forbids other peers.
        ctx.tried = policy_of(runtime).tries > 1 and tried
            or setmetatable({ [last] = false }, ALL_TRIED)
        ctx.key = nil
        local peer = take(upstream, ctx)
        if not peer then
            ctx.tried = nil
            peer = take(upstream, ctx)
        end
        if not peer then
            return refuse(mark, BAD_GATEWAY)
        end
        runtime:note("retries")
        if not spare.given then
            api.set_more_tries(1)
        end
        return set(runtime, peer, mark)
    end

    local function again(upstream, failure, status, last_dropped, final)
        local runtime, tried, last, tries = upstream.runtime, _M.tried(get("upstream_addr"))
        local dropped = ngx.ctx.headgate_dropped or NONE_DROPPED
        local mark = runtime:failed(not last_dropped and last or nil, status,
            get("upstream_header_time"), get("headgate_peer") or "")
        if final then
            return refuse(mark, status)
        end
        local policy = policy_of(runtime)
        local late = policy.total and _M.spent(get("upstream_response_time")) >= policy.total
        local unsent, last_unsent = _M.unsent(get("upstream_bytes_sent"))
        -- The pod has the request and may still be working on it, unless it is known to be gone.
        if status == GATEWAY_TIMEOUT and not last_unsent and o.timeout_is_final
            and o.timeout_is_final() and not runtime:has_left(last) then
            return refuse(mark, status)
        end
        if last_dropped and not late then
            ngx.ctx.headgate_dropped = {
                tries = dropped.tries + 1, unsent = dropped.unsent + (last_unsent and 1 or 0),
            }
            -- A dropped connection is no reason to leave a session's peer, or a cluster.
            if upstream.affinity then
                tried = tries > dropped.tries + 1 and tried or {}
                tried[last] = nil
            end
            return repeat_dropped(upstream, tried, last, mark)
        end
        unsent = unsent - dropped.unsent
        -- Connections that were given up early count for nothing.
        local short, early, last_early = reconnect_of(upstream, policy), 0, false
        if short then
            early, last_early = _M.unanswered(get("upstream_status"), get("upstream_connect_time"))
            early, last_early = min(early, RECONNECTS), last_early and early <= RECONNECTS
            unsent = max(0, unsent - early)
        end
        -- A refused connection put no load on a peer and sent nothing, so it counts neither as a
        -- try nor against the budget. In a rollout, half of the peers may refuse before their
        -- removal is pushed.
        unsent = min(unsent, FREE_TRIES)
        local free = last_early or last_unsent and status == BAD_GATEWAY and unsent < FREE_TRIES
        -- If nginx grants no extra try for a dropped connection, or with a short timeout, first()
        -- has always asked for one. Other failures must not use it.
        local counted = tries - early - dropped.tries
        local left = upstream.reconnect and runtime:has_left(last)
        if not last_early and (short or not spare.given) then
            local before = last_unsent and unsent - 1 or unsent
            -- Where the status of an answer asks for a retry, nginx has dropped that answer: the
            -- client gets what the next try brings.
            local none_untried = counted >= upstream.count and not left
            if failure ~= "next" and (none_untried or counted - before >= policy.tries) then
                return refuse(mark, status)
            end
        end
        -- When pods are found unreachable, all requests that wait for them are aborted at once. The
        -- budget is not for those: a peer that has left gets no more requests to fail.
        free = free or left
        if late or not runtime:retry(free) then
            return refuse(mark, status)
        end
        ctx.tried, ctx.key = tried, nil
        local peer = take(upstream, ctx)
        if not peer and tries >= upstream.count then
            -- A peer whose kept connection had been dropped may be tried again.
            ctx.tried = nil
            peer = take(upstream, ctx)
        end
        if not peer then
            return refuse(mark, status)
        end
        -- The last peer may be a NodePort that passes the connection to a dead pod.
        local reconnects = short and early < RECONNECTS and failure ~= "next"
        -- A free retry has not used the promise that the request holds.
        local more = last_early and failure ~= "next"
            or counted - unsent + 1 < policy.tries
            and (counted + 1 < upstream.count and (free or runtime:may_retry())
                or reconnects and upstream.count > 1)
        if more then
            api.set_more_tries(1)
        end
        if short then
            api.set_timeouts(more and early < RECONNECTS and short or policy.connect or CONNECT)
        end
        return set(runtime, peer, mark)
    end

    return function()
        -- Without a peer set nginx takes the server of the pool, which answers 503.
        local id = handed() or o.claim and o.claim() or ""
        local upstream = upstreams:get(id, state:stamp()) or upstreams:last(id)
        if not upstream or upstream.count == 0 then
            return
        end
        local failure, status = api.get_last_failure()
        local dropped = failure and was_dropped(failure, status)
        local final
        if policy_tries.used then
            upstream, final = policy_tries.balance(upstream, failure, dropped)
        end
        if failure then
            return again(upstream, failure, status, dropped, final)
        end
        return first(upstream)
    end
end

return _M
