--- Gives out the keepalive pools for pushed TLS settings. nginx takes any kept connection of a pool
-- that has the right address, whoever verified it. So an address has one owner in each pool, until
-- the last connection that the owner may have left there has timed out.
local _M = {}
local mt = { __index = _M }

-- nginxconf.securedPools, and more than the time for which they keep a connection.
local POOLS, IDLE_SECONDS = 32, 65
local SWEEP_SECONDS = 10

--- @tparam function now monotonic seconds
function _M.new(now)
    local pools = {}
    for i = 1, POOLS do
        pools[i] = { name = "headgate_https_" .. i, number = i, owners = {}, holders = {} }
    end
    return setmetatable({
        now = now, pools = pools, newest = {}, leases = {}, turn = 0, swept = now(),
    }, mt)
end

--- Take an address for a lease.
-- @treturn boolean false if the pool may have another owner's connection to it
function _M.claim(lease, address)
    local pool = lease.pool
    if not pool or lease.addresses[address] then
        return true
    end
    if (pool.owners[address] or lease.owner) ~= lease.owner then
        return false
    end
    pool.owners[address], pool.holders[address] = lease.owner, (pool.holders[address] or 0) + 1
    lease.addresses[address] = true
    return true
end

local function drop(self, lease)
    local pool = lease.pool
    for address in pairs(lease.addresses) do
        pool.holders[address] = pool.holders[address] - 1
        if pool.holders[address] == 0 then
            pool.owners[address], pool.holders[address] = nil, nil
        end
    end
    self.leases[lease] = nil
    if self.newest[lease.key] == lease then
        self.newest[lease.key] = nil
    end
end

--- Drop idle leases. It uses the time of the previous sweep, because after a stall nginx's timers
-- have not run yet.
local function sweep(self)
    for lease in pairs(self.leases) do
        if not lease.pool or lease.busy == 0 and self.swept - lease.used > IDLE_SECONDS then
            drop(self, lease)
        end
    end
    self.swept = self.now()
end

local function every_peer(runtime, holds)
    for _, peers in ipairs({ runtime.ready, runtime.draining }) do
        for _, peer in ipairs(peers) do
            if not holds(peer.address) then
                return false
            end
        end
    end
    return true
end

local function new_lease(self, key, owner, runtime)
    local previous = self.newest[key]
    local lease = {
        key = key, owner = owner, ready = runtime.ready, draining = runtime.draining,
        addresses = {}, busy = 0, name = "headgate_https_unkept",
    }
    self.turn = self.turn + 1
    local first = previous and previous.pool and previous.pool.number or self.turn
    for i = first, first + POOLS - 1 do
        local pool = self.pools[(i - 1) % POOLS + 1]
        if every_peer(runtime, function(a) return (pool.owners[a] or owner) == owner end) then
            lease.pool, lease.name = pool, pool.name
            break
        end
    end
    every_peer(runtime, function(address) return _M.claim(lease, address) end)
    self.newest[key], self.leases[lease] = lease, true
    return lease
end

--- Get a pool for a request. Where all are taken, it is one that keeps no connections.
-- @tparam string owner stands for the TLS settings and the protocol
-- @tparam table runtime of the upstream
-- @treturn table a lease, with the name of the pool
function _M:take(owner, runtime)
    if self.now() - self.swept > SWEEP_SECONDS then
        sweep(self)
    end
    local key = owner .. runtime.id
    local lease = self.newest[key]
    if not lease or lease.ready ~= runtime.ready or lease.draining ~= runtime.draining then
        lease = new_lease(self, key, owner, runtime)
    end
    lease.busy = lease.busy + 1
    return lease
end

--- The request has ended.
function _M:release(lease)
    lease.busy, lease.used = lease.busy - 1, self.now()
end

return _M
