--- A worker's view of the pushed state. Objects are decoded at their first use, and again when
-- their pointer has changed. The stamp says that a pointer may have changed: it is the revision
-- plus the number of deletes, which may follow the commit in later parts of a push. Both are in a
-- dict. Each request reads the stamp twice, so a word in shared memory (counters.lua) mirrors it
-- without a lock.
local bit = require "bit"
local buffer = require "string.buffer"
local clear = require "table.clear"

local dict_bytes = require "headgate.shared.dict_bytes"

local pcall, pairs, tonumber, type = pcall, pairs, tonumber, type
local sub = string.sub

local _M = {}
local mt = { __index = _M }

local collection = {}
local collection_mt = { __index = collection }

local WORD = 2 ^ 32
-- How many hexadecimal digits of a hash fit into a Lua number.
local DIGITS = 13
local SWEPT_PER_YIELD = 250
-- peek() keeps objects with more entries than this.
local LARGE_OBJECT = 16

--- @tparam table o dict, meta: the shared dicts; counters: see shared/counters.lua; decode:
--   function(string) value or nil, err; report: see report.lua; yield: function() that lets others
--   run
function _M.new(o)
    return setmetatable({
        dict = o.dict, meta = o.meta, counters = o.counters, decode = o.decode, report = o.report,
        yield = o.yield, seen = 0, stamped = 0, swept = 0, collections = {}, built = 0,
    }, mt)
end

--- Open one kind of objects.
-- @tparam string kind "host", "upstream", …
-- @tparam function build build(decoded, name, previous) gives the value that the worker keeps, or
--   nil, err; previous is the value that it replaces, or nil
-- @treturn table with get(name, stamp)
function _M:kind(kind, build)
    -- values and hashes hold, by name, the last decoded value and the hash of its body; false marks
    -- an object that was never usable. fresh holds the values that are current at the stamp. A
    -- request reads only fresh: a table for each object would cost two more cache misses.
    local c = setmetatable({
        state = self, prefix = kind .. "/", build = build, values = {}, hashes = {}, fresh = {},
        stamp = 0, deleted = {},
    }, collection_mt)
    self.collections[#self.collections + 1] = c
    return c
end

--- How many objects this worker decoded so far.
-- @treturn number
function _M:decoded()
    return self.built
end

--- A number that grows with each commit and each delete; 0 before the first push.
function _M:stamp()
    if self.counters:stamp() == self.word then
        return self.stamped
    end
    self:refresh()
    return self.stamped
end

--- The committed revision; 0 before the first push.
function _M:committed()
    self:stamp()
    return self.seen
end

local function read_stamp(meta)
    local revision = meta:get("revision") or 0
    return revision + (meta:get("deletes") or 0), revision
end

--- Read the committed revision from the dict, and publish the stamp to the other workers. Call it
-- after a commit or delete, and before answering for all workers, because the worker that committed
-- may have been killed before it published.
function _M:refresh()
    local counters, meta = self.counters, self.meta
    local stamp = read_stamp(meta)
    local published, revision
    repeat
        if counters:stamp() ~= stamp % WORD then
            counters:set_stamp(stamp)
        end
        -- Another worker may have published a later stamp, which was just overwritten.
        published = stamp
        stamp, revision = read_stamp(meta)
    until stamp == published
    self.stamped, self.word = stamp, stamp % WORD
    if revision ~= self.seen then
        self.seen = revision
        self.report.revision = revision
        self.report:write()
    end
    return revision
end

local text, texts = buffer.new(), 0
local SPACE = { [0] = " ", "\t", "\n", "\r" }
-- A buffer that has grown beyond this many bytes is freed after use.
local KEPT = 65536

--- Read a body as a string. LuaJIT hashes only some bytes of a long string, so the bodies of
-- similar hosts would share one chain (span.lua). It always hashes the last eight, and JSON may end
-- in white space: these count the bodies.
local function body_of(dict, hash)
    if not dict_bytes.append(dict, "body/" .. hash, text:reset()) then
        return nil
    end
    texts = (texts + 1) % 4 ^ 8
    for shift = 0, 14, 2 do
        text:put(SPACE[bit.band(bit.rshift(texts, shift), 3)])
    end
    local body = text:tostring()
    if #body > KEPT then
        text:free()
    end
    return body
end

--- Read the body that a pointer names. A push may drop the old body between the two reads; the
-- pointer then has a new value.
local function read_body(dict, pointer, hash)
    for _ = 1, 3 do
        local body = body_of(dict, hash)
        if body then
            return body, hash
        end
        hash = dict:get(pointer)
        if not hash then
            return nil, nil
        end
    end
    return nil, hash
end

local function decode(self, body, name, previous)
    self.state.built = self.state.built + 1
    local decoded, err = self.state.decode(body)
    if type(decoded) ~= "table" then
        return nil, err or "not an object"
    end
    local ok, value, build_err = pcall(self.build, decoded, name, previous)
    if not ok then
        return nil, value
    end
    return value, build_err
end

--- Shorten a hash to a number, because 30,000 strings take 2 MiB in a worker. 52 bits are enough to
-- tell the versions of one object apart.
local function digest(hash)
    return tonumber(sub(hash, 1, DIGITS), 16) or hash
end

--- Store the value that an object has at the stamp.
-- @param value false when it never could be used
local function keep(self, name, value)
    self.values[name], self.fresh[name] = value, value
    if value then
        return value
    end
    return nil, true
end

local function note_deleted(self, name)
    local last = self.values[name] or self.deleted[name]
    self:forget(name)
    self.deleted[name] = last
end

local function load(self, name, stamp)
    if self.stamp ~= stamp then
        clear(self.fresh)
        self.stamp = stamp
    end
    local state, pointer = self.state, self.prefix .. name
    local hash = state.dict:get(pointer)
    if not hash then
        note_deleted(self, name)
        state.report:fine(pointer)
        return nil
    end
    if self.hashes[name] == digest(hash) then
        return keep(self, name, self.values[name])
    end
    local body, value, err
    local before = self.values[name] or nil
    body, hash = read_body(state.dict, pointer, hash)
    if not hash then
        note_deleted(self, name)
        return nil
    end
    if body then
        value, err = decode(self, body, name, before)
    else
        err = "its body is missing"
    end
    if value == nil then
        if body and state.dict:get(pointer) ~= hash then
            return load(self, name, stamp) -- a push has dropped what the body refers to
        end
        state.report:failed(pointer, err or "unusable")
        return keep(self, name, before or false)
    end
    state.report:fine(pointer)
    self.hashes[name] = digest(hash)
    return keep(self, name, value)
end

--- Get an object as it is now.
-- @tparam string name
-- @tparam number stamp of state:stamp(), read for this request or pick
-- @return[1] the value that build made
-- @return[2] nil, true when there is one that never could be used
-- @return[3] nil when there is none
function collection:get(name, stamp)
    if self.stamp == stamp then
        local value = self.fresh[name]
        if value then
            return value
        elseif value == false then
            return nil, true
        end
    end
    return load(self, name, stamp)
end

--- Get an object only if nothing has to be read for it.
-- @tparam string name
-- @tparam number stamp as for get
-- @treturn any|nil the value; nil proves nothing: get knows
function collection:held(name, stamp)
    return self.stamp == stamp and self.fresh[name] or nil
end

--- Get an object for background work, which must not fill a worker with objects that it does not
-- serve. Only large objects are kept: the sweep of the metrics asks for a host once for each of its
-- routes, and would decode a host of 1,000 routes 1,000 times.
-- @tparam string name of an object whose value is a table
-- @tparam number stamp as for get
-- @treturn table|nil
function collection:peek(name, stamp)
    local was_loaded = self.values[name] ~= nil or self.deleted[name] ~= nil
    local value = self:get(name, stamp)
    if value and not was_loaded and #value <= LARGE_OBJECT then
        self:forget(name)
    end
    return value
end

--- Drop an object from the cache.
-- @tparam string name
function collection:forget(name)
    self.values[name], self.hashes[name], self.fresh[name] = nil, nil, nil
    self.deleted[name] = nil
end

--- The last value of a deleted object, for requests that were already routed to it. It is kept
-- until the next sweep.
-- @tparam string name
function collection:last(name)
    return self.deleted[name]
end

--- Read an object again, without keeping it.
-- @tparam string name
-- @treturn[1] table as it was pushed
-- @treturn[2] nil when there is none that can be decoded
function collection:read(name)
    local dict, pointer = self.state.dict, self.prefix .. name
    local hash = dict:get(pointer)
    local body = hash and read_body(dict, pointer, hash)
    local decoded = body and self.state.decode(body)
    self.state.built = self.state.built + 1
    return type(decoded) == "table" and decoded or nil
end

--- Drop objects that are no longer pushed. Changed ones stay until their next use, to pass on their
-- balancing state. Runs in a timer, and only after a delete: a scan of 50,000 objects makes 5 MiB
-- of garbage.
-- @treturn boolean it looked
function _M:sweep()
    self:refresh()
    local deletes = self.meta:get("deletes") or 0
    if deletes == self.swept then
        return false
    end
    self.swept = deletes
    for _, c in pairs(self.collections) do
        clear(c.deleted)
        local names = {}
        for name in pairs(c.values) do
            names[#names + 1] = name
        end
        for i, name in ipairs(names) do
            if not self.dict:get(c.prefix .. name) then
                c:forget(name)
                self.report:fine(c.prefix .. name)
            end
            if i % SWEPT_PER_YIELD == 0 then
                self.yield()
            end
        end
    end
    return true
end

return _M
