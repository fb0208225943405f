--- Assigns nginx keepalive pools to backend TLS settings. nginx reuses any idle connection in a pool that has the right address,
-- regardless of the settings with which its certificate was verified. Different settings must therefore never use the same address
-- in the same pool. Otherwise, for example, a route that verifies the backend could reuse a connection that nobody has verified.
--
-- An "owner" is one combination of TLS settings and protocol. A "lease" reserves the addresses of one upstream in one pool for an
-- owner. It lasts until the last idle connection that the owner may have left in the pool has timed out.
--
-- `runtime` is the state of one upstream: its `id`, and its lists of `ready` and `draining` peers (endpoints).
local _M = {}
local mt = { __index = _M }

-- POOLS must match nginxconf.dynamicTLSPools. IDLE_SECONDS must be longer than the keepalive timeout of these pools.
local POOLS, IDLE_SECONDS = 32, 65
local SWEEP_SECONDS = 10

--- @tparam function now monotonic seconds
function _M.new(now)
    local pools = {}
    for i = 1, POOLS do
        -- For each address, `owners` holds its owner, and `lease_counts` the number of leases that reserve it.
        pools[i] = { name = "headgate_https_" .. i, number = i, owners = {}, lease_counts = {} }
    end
    return setmetatable({
        now = now, pools = pools,
        leases = {}, -- the set of all leases
        newest = {}, -- the current lease for each pair of an owner and an upstream
        turn = 0, -- grows with each lease, so that new leases are spread over the pools
        swept_at = now(),
    }, mt)
end

--- Reserve an address for a lease.
-- @treturn boolean false if the pool may have another owner's connection to it
function _M.claim(lease, address)
    local pool = lease.pool
    -- A lease without a pool uses no keepalive, and so needs no reservation.
    if not pool or lease.addresses[address] then
        return true
    end
    local current_owner = pool.owners[address]
    if current_owner and current_owner ~= lease.owner then
        return false
    end
    pool.owners[address] = lease.owner
    pool.lease_counts[address] = (pool.lease_counts[address] or 0) + 1
    lease.addresses[address] = true
    return true
end

local function drop_lease(self, lease)
    local pool = lease.pool
    for address in pairs(lease.addresses) do
        pool.lease_counts[address] = pool.lease_counts[address] - 1
        if pool.lease_counts[address] == 0 then
            pool.owners[address], pool.lease_counts[address] = nil, nil
        end
    end
    self.leases[lease] = nil
    if self.newest[lease.key] == lease then
        self.newest[lease.key] = nil
    end
end

--- Drop idle leases. Their age is measured at the previous sweep and not now: if the worker has just stalled,
-- nginx has not yet run the timers that close the expired connections.
local function sweep(self)
    for lease in pairs(self.leases) do
        local expired = lease.active_requests == 0 and self.swept_at - lease.last_used_at > IDLE_SECONDS
        -- Always drop a lease without a pool, so that the next request looks for a free pool again.
        if expired or not lease.pool then
            drop_lease(self, lease)
        end
    end
    self.swept_at = self.now()
end

-- Call predicate with the address of each ready or draining peer, until it returns false. Return whether it was true for all peers.
local function every_peer(runtime, predicate)
    for _, peers in ipairs({ runtime.ready, runtime.draining }) do
        for _, peer in ipairs(peers) do
            if not predicate(peer.address) then
                return false
            end
        end
    end
    return true
end

-- Create a lease in the first pool in which no other owner has any of the upstream's addresses.
local function new_lease(self, key, owner, runtime)
    local previous = self.newest[key]
    local lease = {
        key = key, owner = owner, ready = runtime.ready, draining = runtime.draining,
        addresses = {}, active_requests = 0, name = "headgate_https_unkept", -- the pool without keepalive, unless one is found below
    }
    self.turn = self.turn + 1
    -- Prefer the pool of the previous lease, which may still have idle connections for this owner.
    local first = self.turn
    if previous and previous.pool then
        first = previous.pool.number
    end
    for i = first, first + POOLS - 1 do
        local pool = self.pools[(i - 1) % POOLS + 1] -- wraps around from the last pool to pool 1
        local function is_free_or_ours(address)
            return pool.owners[address] == nil or pool.owners[address] == owner
        end
        if every_peer(runtime, is_free_or_ours) then
            lease.pool, lease.name = pool, pool.name
            break
        end
    end
    -- Reserve all addresses. This cannot fail, because the loop above has chosen a pool without conflicts, or no pool.
    every_peer(runtime, function(address) return _M.claim(lease, address) end)
    self.newest[key] = lease
    self.leases[lease] = true
    return lease
end

--- Get a lease for a request. If no pool is free, the lease names a pool without keepalive.
-- @tparam string owner identifies the TLS settings and the protocol
-- @tparam table runtime the upstream's state, with its id and its ready and draining endpoints
-- @treturn table a lease, whose `name` is the name of the pool
function _M:take(owner, runtime)
    if self.now() - self.swept_at > SWEEP_SECONDS then
        sweep(self)
    end
    local key = owner .. runtime.id
    local lease = self.newest[key]
    -- Every change of the upstream creates new lists of peers, and then needs a new lease.
    if not lease or lease.ready ~= runtime.ready or lease.draining ~= runtime.draining then
        lease = new_lease(self, key, owner, runtime)
    end
    lease.active_requests = lease.active_requests + 1
    return lease
end

--- Return a lease when its request has ended.
function _M:release(lease)
    lease.active_requests = lease.active_requests - 1
    lease.last_used_at = self.now()
end

return _M
