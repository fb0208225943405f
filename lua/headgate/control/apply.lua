--- Applies configuration updates to nginx's shared dicts. The updates come from the daemon (a "push") or from the state log on disk.
--
-- The state dict is content-addressed. A "body" is a serialized object, stored under "body/<hash>". A "pointer" maps a name,
-- such as "host/shop.example.com", to the hash of a body. The records of an update must come in this order:
-- new bodies, pointers, the commit of the revision number, deletes (of pointers), and drops (of bodies).
--
-- The dict also has a checksum, by which the daemon can tell whether nginx holds what it expects. The checksum is the sum of one
-- CRC-32 for each pointer and body, so each record adjusts it by adding or subtracting a single value.
local checksum = require "headgate.control.checksum"
local dict_bytes = require "headgate.shared.dict_bytes"
local preload_list = require "headgate.listener.preload_list"
local record = require "headgate.control.record"
local schema = require "headgate.control.schema"
local span = require "headgate.ffi.span"

local find = string.find
local tonumber = tonumber

local _M = {}
local mt = { __index = _M }

-- The name of a pointer begins with its kind, such as "host/".
local KIND_PREFIX_PATTERN = "^%l+/"
local KINDS = { host = true, sni = true, upstream = true, cert = true, setting = true }
_M.KINDS = KINDS
local HASH_PATTERN = "^" .. ("%x"):rep(32) .. "$"
local DIGITS = "^%d+$"

--- Create an applier for one update.
-- @tparam table deps
--   dict: the state dict
--   meta: the shared dict with metadata, such as the current revision
--   revision: the revision that the commit record must contain, or nil to accept any
--   committed: true if an earlier part of the same push contained the commit
--   crc32: the checksum function
--   on_replace: optional function(pointer, old_hash, new_hash), called before an object changes
-- @treturn table
function _M.new(deps)
    return setmetatable({
        dict = deps.dict,
        meta = deps.meta,
        revision = deps.revision,
        committed = deps.committed or false,
        crc32 = deps.crc32,
        on_replace = deps.on_replace,
        checksum_delta = 0, -- the amount to add to the dict's checksum
        added = {}, -- the hashes of the bodies that this applier has stored
        has_set_pointer = false,
    }, mt)
end

local function is_pointer(key)
    local _, slash = find(key, KIND_PREFIX_PATTERN)
    return slash ~= nil and KINDS[key:sub(1, slash - 1)] == true
end

local ADDED, REMOVED = 1, -1
local NO_POINTER = ""

--- Update the checksum for one entry of the dict.
-- @tparam number sign ADDED or REMOVED
-- @tparam string pointer the pointer's key, or NO_POINTER for a body
-- @tparam string|nil hash nil if the entry does not exist
local function adjust_checksum(self, sign, pointer, hash)
    if hash then
        self.checksum_delta = self.checksum_delta + sign * self.crc32(pointer .. hash)
    end
end

local function drop_body(self, hash)
    -- ttl() serves as an existence check that does not copy the body. A missing body leaves the checksum unchanged.
    if self.dict:ttl("body/" .. hash) then
        adjust_checksum(self, REMOVED, NO_POINTER, hash)
    end
    self.dict:delete("body/" .. hash)
end

--- Call work(self, records), which changes the dict, and then store the updated checksum.
local function with_checksum(self, work, records)
    -- take() returns the stored checksum and deletes it, so that a crash cannot leave a wrong value. It returns nil if the
    -- checksum is unknown, and the checksum then stays unknown.
    local sum = checksum.take(self.dict, self.meta)
    self.checksum_delta = 0
    local ok, kind, err = work(self, records)
    if sum then
        checksum.write(self.dict, self.meta, sum + self.checksum_delta)
    end
    return ok, kind, err
end

-- One handler for each type of record. A handler returns true, or nil with the kind of error and a message.
local operations = {}

operations[record.BODY] = function(self, key, value)
    -- A record with this special key holds the version of the data format instead of a body.
    if key == record.SCHEMA_KEY then
        if value ~= tostring(schema.NUMBER) then
            return nil, "schema", "schema " .. value .. " is not ours"
        end
        return true
    end
    if self.committed or not find(key, HASH_PATTERN) then
        return nil, "record", "a body after the commit, or one whose key is not a hash"
    end
    -- The value is a span (a C pointer and a length), and is copied into the dict without becoming a Lua string.
    local ok, err = dict_bytes.safe_add(self.dict, "body/" .. key, span.data(value), #value)
    if ok then
        self.added[#self.added + 1] = key
        adjust_checksum(self, ADDED, NO_POINTER, key)
        return true
    end
    if err == "exists" then -- the same hash means the same content
        return true
    end
    return nil, "memory", err
end

operations[record.POINTER] = function(self, key, value)
    if self.committed or not is_pointer(key) or not find(value, HASH_PATTERN) then
        return nil, "record", "a pointer after the commit, of an unknown kind, or to no hash"
    end
    -- ttl reports that the key is there without copying the body.
    if not self.dict:ttl("body/" .. value) then
        return nil, "record", "pointer " .. key .. " to a body that was not sent"
    end
    local previous = self.dict:get(key)
    if self.on_replace and previous and previous ~= value then
        self.on_replace(key, previous, value)
    end
    adjust_checksum(self, REMOVED, key, previous)
    local ok, err = self.dict:safe_set(key, value)
    if not ok then
        -- The failed write may have kept or removed the old value, so add back the value that the dict has now.
        adjust_checksum(self, ADDED, key, self.dict:get(key))
        return nil, "memory", err
    end
    adjust_checksum(self, ADDED, key, value)
    preload_list.add(self.meta, key) -- maintains the list of certificates that workers load in advance
    self.has_set_pointer = true
    return true
end

operations[record.REVISION] = function(self, _, value)
    local revision = find(value, DIGITS) and tonumber(value)
    local is_other_revision = self.revision and revision ~= self.revision
    if not revision or self.committed or is_other_revision then
        return nil, "record", "a commit of another revision, or a second one"
    end
    local ok, err = self.meta:safe_set("revision", revision)
    if not ok then
        return nil, "memory", err
    end
    self.revision = revision
    self.committed = true
    return true
end

operations[record.DELETE] = function(self, key)
    if not self.committed or not is_pointer(key) then
        return nil, "record", "a delete before the commit, or of an unknown kind"
    end
    adjust_checksum(self, REMOVED, key, self.dict:get(key))
    self.dict:delete(key)
    preload_list.remove(self.meta, key)
    self.meta:incr("deletes", 1, 0) -- tells the workers to evict deleted objects from their caches (state.lua)
    return true
end

operations[record.DROP] = function(self, key)
    if not self.committed or not find(key, HASH_PATTERN) then
        return nil, "record", "a drop before the commit, or of no hash"
    end
    drop_body(self, key)
    return true
end

--- Apply one record.
-- @treturn[1] boolean true
-- @treturn[2] nil
-- @treturn[2] string the kind of error: "record", "memory" or "schema"
-- @treturn[2] string the error message
function _M:record(op, key, value)
    return operations[op](self, key, value)
end

local function apply_all(self, records)
    local offset = 1
    while offset <= #records do
        local op, key, value, next_offset = record.parse(records, offset)
        if not op then
            return nil, "record", key -- after a parse error, `key` holds the message
        end
        local ok, kind, err = self:record(op, key, value)
        if not ok then
            return nil, kind, err
        end
        offset = next_offset
    end
    return true
end

--- Apply every record of a string.
-- @tparam string records
-- @treturn[1] boolean true
-- @treturn[2] nil
-- @treturn[2] string the kind of error
-- @treturn[2] string the error message
function _M:all(records)
    return with_checksum(self, apply_all, records)
end

local function drop_added(self)
    for _, hash in ipairs(self.added) do
        drop_body(self, hash)
    end
    self.added = {}
end

--- Remove the bodies that a failed push has added. This is only done if the push has set no pointer, so nothing refers to them.
function _M:undo()
    if not self.has_set_pointer and not self.committed then
        with_checksum(self, drop_added)
    end
end

return _M
