--- The key-value data and the sets of IP networks (such as ban lists) that a Lua plugin shares between the workers of a host. They live
-- in shared memory, and count against the quota of the policy's Kubernetes namespace.
--
-- Each network is one entry, keyed by its prefix. To match an address, a worker tries each prefix length that the set uses, longest
-- first. A "marker" entry records each length in use. A new marker increments the set's version, which tells the workers to reread the
-- markers. For example, a set with 192.0.2.7/32 and 10.0.0.0/8 has markers for /32 and /8. For the client 10.1.2.3, a worker looks up
-- 10.1.2.3/32, and then 10.0.0.0/8.
local networks = require "headgate.filter.plugins.networks"

local char = string.char

local _M = {}
local mt = { __index = _M }

--- The longest TTL of an entry, in seconds.
_M.MAX_TTL = 31 * 24 * 3600
--- The longest string value. Together with its key, it fits in one page of shared memory.
_M.MAX_STRING_BYTES = 3900
-- A string up to this length takes no more memory than a counter, so it goes into the store for small values.
local MAX_SMALL_STRING_BYTES = 20
-- Markers outlive the networks that need them.
local MARKER_SECONDS = _M.MAX_TTL + 60
local HASH_BYTES = 12
local MAX_CACHED_SETS = 100
local ADDRESS_SIZES = { 4, 16 } -- the bytes of an IPv4 and of an IPv6 address

--- Return a short key prefix that is unique to this plugin and policy.
local function key_prefix(self, name)
    return self.sign(self.title .. "\n" .. name):sub(1, HASH_BYTES)
end

--- @tparam table pdk the proxy's services for filters
-- @tparam table entry has `policy`, the policy's name, and `title`, which names both the plugin and the policy
function _M.new(pdk, entry)
    local self = setmetatable({
        sign = pdk.sign, -- a keyed hash
        title = entry.title,
        sets = {}, set_count = 0, -- the cache of network_set, and its size
        -- Both stores keep their entries in the same shared dict. So a value is written through the store for its size, but
        -- `small` can read and delete every key.
        small = pdk.store("plugins", entry.policy), -- numbers, booleans and short strings
        texts = pdk.store("texts", entry.policy), -- longer strings, markers and versions
    }, mt)
    self.prefix = key_prefix(self, "values")
    return self
end

local function store_for(self, value)
    if type(value) == "string" and #value > MAX_SMALL_STRING_BYTES then
        return self.texts
    end
    return self.small
end

--- Store a value, or delete it if it is nil. If its size moves it to the other store, delete the old entry first.
-- @return true, or nil and an error
local function put(self, key, value, seconds)
    local old = self.small:get(key)
    if old ~= nil then
        if value == nil or store_for(self, old) ~= store_for(self, value) then
            self.small:delete(key)
        end
    end
    if value == nil then
        return true
    end
    local ok, err = store_for(self, value):set(key, value, seconds)
    return ok or nil, err
end

function _M:get(key)
    return self.small:get(self.prefix .. key)
end

--- @param value nil deletes the entry
-- @return true, or nil and an error
function _M:set(key, value, seconds)
    return put(self, self.prefix .. key, value, seconds)
end

--- Return this worker's cached state for a set:
--   key      the key of the set's version, and the prefix of its other keys
--   version  the version that this worker last read
--   lengths  the prefix lengths in use, by address size (4 or 16 bytes)
local function network_set(self, name)
    if not self.sets[name] then
        if self.set_count == MAX_CACHED_SETS then
            self.sets, self.set_count = {}, 0
        end
        self.set_count = self.set_count + 1
        self.sets[name] = { key = key_prefix(self, "set " .. name) }
    end
    return self.sets[name]
end

--- Return the key of a marker: the set's key, one byte for the address size, and one byte for the prefix length `bits`.
local function marker_key(set, size, bits)
    return set.key .. char(size, bits)
end

--- Return the key of a network: the key of its marker, a slash, and the first `bits` bits of the binary address.
local function network_key(set, address, bits)
    return set.key .. char(#address, bits) .. "/" .. networks.prefix(address, bits)
end

--- Record that a set uses a prefix length. Markers go into the store "texts" because it never evicts entries. Losing a marker would
-- lift all bans of that length.
local function mark_length(self, set, size, bits)
    local texts, marker = self.texts, marker_key(set, size, bits)
    -- Adding 0 creates the version if it is missing. It starts at a random number, so that a set that has expired and is recreated
    -- does not repeat an old version.
    local initial_version = math.random(2 ^ 30)
    local version, err = texts:incr(set.key, 0, initial_version, MARKER_SECONDS)
    if not version then
        return nil, err
    end
    local added, why = texts:add(marker, true, MARKER_SECONDS)
    if added then
        texts:incr(set.key, 1)
    elseif why ~= "exists" then
        return nil, why
    end
    -- Renew both entries, so that they outlive the network that is being added.
    texts:expire(marker, MARKER_SECONDS)
    texts:expire(set.key, MARKER_SECONDS)
    return true
end

-- Find the prefix lengths in use, longest first, by looking for every possible marker.
local function read_lengths(self, set)
    local lengths = {}
    for _, size in ipairs(ADDRESS_SIZES) do
        lengths[size] = {}
        for bits = size * 8, 0, -1 do
            if self.texts:get(marker_key(set, size, bits)) then
                table.insert(lengths[size], bits)
            end
        end
    end
    return lengths
end

--- Add a network to a set, or remove it if the value is nil.
-- @return true, or nil and an error
function _M:set_network(name, network, value, seconds)
    local set = network_set(self, name)
    local address, bits = networks.parse_network(network)
    if not address then
        return nil, "it is not an IP address or a network"
    end
    if value ~= nil then
        local marked, err = mark_length(self, set, #address, bits)
        if not marked then
            return nil, err
        end
    end
    return put(self, network_key(set, address, bits), value, seconds)
end

--- @return the value of exactly this network, or nil
function _M:get_network(name, network)
    local address, bits = networks.parse_network(network)
    if not address then
        return nil
    end
    local set = network_set(self, name)
    local value = self.small:get(network_key(set, address, bits))
    return value
end

--- @tparam string|nil address a binary IP address
-- @return the value of the smallest network that contains the address, or nil
function _M:match_network(name, address)
    local set = network_set(self, name)
    local version = self.texts:get(set.key)
    if not version or not address then
        return nil
    elseif version ~= set.version then
        set.lengths = read_lengths(self, set)
        set.version = version
    end
    local lengths = set.lengths[#address]
    if not lengths then
        return nil
    end
    for i = 1, #lengths do
        local value = self.small:get(network_key(set, address, lengths[i]))
        if value ~= nil then
            return value
        end
    end
    return nil
end

return _M
