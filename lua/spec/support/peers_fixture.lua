--- Fixtures for testing the runtime state of backend endpoints ("peers"): a fake clock, shared dicts with TTLs,
-- and simulated nginx workers that share memory.
local ffi = require "ffi"

local backlog = require "headgate.upstream.backlog"
local crc32 = require("spec.support.crowd").hash
local shared_counters = require "headgate.shared.counters"
local peers = require "headgate.upstream.peers"
local turns = require "headgate.upstream.turns"

local _M = {}

--- Create a fake clock that starts at `at` seconds. Tests advance the monotonic time by setting clock.at.
-- The wall clock is clock.at + clock.jumped, so setting `jumped` simulates a step of the wall clock.
function _M.clock(at)
    local clock = { at = at or 1000, jumped = 0 }
    clock.now = function() return clock.at end
    return clock
end

--- As in nginx, TTLs follow the wall clock. Set its field `full` to simulate a lack of memory.
function _M.dict(clock)
    local values, expires_at, flags = {}, {}, {}
    local function wall_time()
        return clock.at + clock.jumped
    end
    local function drop_if_expired(key)
        if expires_at[key] and wall_time() >= expires_at[key] then
            values[key], expires_at[key] = nil, nil
        end
    end
    local fake = { values = values }
    function fake.get(_, key)
        drop_if_expired(key)
        if values[key] == nil then
            return nil, nil
        end
        return values[key], flags[key]
    end
    function fake.safe_set(_, key, value, seconds, flag)
        if fake.full then
            return nil, "no memory"
        end
        values[key] = value
        expires_at[key] = seconds and wall_time() + seconds
        flags[key] = flag
        return true
    end
    function fake.safe_add(_, key, value, seconds, flag)
        if fake:get(key) ~= nil then
            return false, "exists"
        end
        return fake:safe_set(key, value, seconds, flag)
    end
    function fake.incr(_, key, amount, init, seconds)
        local value = fake:get(key)
        if value == nil and not init then
            return nil, "not found"
        end
        if value == nil then
            if fake.full then
                return nil, "no memory"
            end
            values[key] = init + amount
            expires_at[key] = seconds and wall_time() + seconds
            flags[key] = nil
            return init + amount
        end
        values[key] = value + amount
        return value + amount
    end
    function fake.expire(_, key, seconds)
        if fake:get(key) == nil then
            return nil, "not found"
        end
        expires_at[key] = wall_time() + seconds
        return true
    end
    function fake.delete(_, key)
        values[key], expires_at[key] = nil, nil
    end
    function fake.get_keys()
        local keys = {}
        for key in pairs(values) do
            drop_if_expired(key)
            if values[key] ~= nil then
                keys[#keys + 1] = key
            end
        end
        return keys
    end
    return fake
end

function _M.proxy()
    local clock = _M.clock()
    return {
        clock = clock, dict = _M.dict(clock), lossless_dict = _M.dict(clock), logged = {}, workers = 0,
    }
end

--- Return a fake of ngx.semaphore. wait() first calls proxy.on_wait, which a test can set to act while a request waits.
-- If nothing has been posted by then, wait() advances the clock and times out.
local function semaphores(proxy)
    return {
        new = function()
            local semaphore = { posted = 0 }
            function semaphore.post(_, n) semaphore.posted = semaphore.posted + n end
            function semaphore.wait(_, seconds)
                if proxy.on_wait then
                    proxy.on_wait()
                end
                if semaphore.posted > 0 then
                    semaphore.posted = semaphore.posted - 1
                    return true
                end
                proxy.clock.at = proxy.clock.at + seconds
                return nil, "timeout"
            end
            return semaphore
        end,
    }
end

local function three_byte_hash(text)
    local hash = 0
    for i = 1, #text do
        hash = (hash * 31 + text:byte(i)) % 2 ^ 24
    end
    return string.char(hash % 256, math.floor(hash / 256) % 256, math.floor(hash / 65536) % 256)
end

local function eight_byte_hash(text)
    return ffi.string(ffi.new("uint32_t[2]", crc32(text), crc32(text:reverse())), 8)
end

--- A test sets proxy.request_key to say which request is the current one, and proxy.client_address to say who has sent it.
function _M.worker(proxy, options)
    options = options or {}
    proxy.workers = proxy.workers + 1
    local pid = options.pid or 100 + proxy.workers
    local counters = assert(shared_counters.open({
        dict = proxy.dict, lossless_dict = proxy.lossless_dict, now = proxy.clock.now,
        random = function() return 1 end,
    }))
    counters:claim(pid, options.alive or function() return true end)
    local worker = peers.new({
        dict = proxy.dict, counters = counters, now = proxy.clock.now,
        random = function() return 0 end, semaphore = semaphores(proxy),
        backlog = assert(backlog.open({
            lossless_dict = proxy.lossless_dict, keyed_hash = three_byte_hash, request_key = function() return proxy.request_key or 1 end,
        })),
        turns = assert(turns.open({
            dict = proxy.dict, lossless_dict = proxy.lossless_dict, counters = counters, keyed_hash = eight_byte_hash,
            get = function() return proxy.client_address end,
        })),
        get = options.get, lacks_ports = options.lacks_ports, client_closed = options.client_closed, refresh = options.refresh,
        log = function(...) proxy.logged[#proxy.logged + 1] = table.concat({ ... }) end,
    })
    worker.pid = pid
    return worker
end

function _M.reader(variables)
    return function(name) return variables[name] end
end

--- nginx reports the header time of a try without a response as "-".
function _M.failed_at(address)
    return _M.reader({
        upstream_addr = address, upstream_header_time = "-", upstream_response_time = "0.001",
    })
end

function _M.response_from(address, seconds)
    return _M.reader({
        upstream_addr = address, upstream_header_time = seconds or "0.001",
        upstream_response_time = seconds or "0.001",
    })
end

function _M.unblocked_addresses(runtime)
    local list = {}
    for _, peer in ipairs(runtime.ready) do
        if not peer.blocked then
            list[#list + 1] = peer.address
        end
    end
    return list
end

return _M
