--- Applies configuration updates to nginx's shared dicts. The updates come from the daemon, or from a log on disk when nginx starts.
--
-- The state dict stores each object in two entries: a body with the serialized object, and a pointer from the object's name to the hash of
-- that body. An update is a sequence of records, and its REVISION record is "the commit". Bodies and pointers are written before the
-- commit, and removed only after it. So a pointer is never left without its body. An update looks like this:
--
--   BODY      <new hash>      <object>     stores the object under "body/<new hash>"
--   POINTER   host/shop.test  <new hash>   points the name to the new body
--   REVISION                  8            commits the update as revision 8
--   DELETE    host/old.test                removes a pointer
--   DROP      <old hash>                   removes a body that is no longer used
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

local KIND_PREFIX_PATTERN = "^%l+/"
local KINDS = { host = true, sni = true, upstream = true, cert = true, setting = true }
_M.KINDS = KINDS
local HASH_PATTERN = "^" .. ("%x"):rep(32) .. "$"
local DIGITS_PATTERN = "^%d+$"

-- The error codes, which the daemon receives.
local INVALID_RECORD, OUT_OF_MEMORY, WRONG_SCHEMA = "record", "memory", "schema"

--- deps.revision is the revision that the commit record must contain, or nil to accept any. deps.committed is true if an earlier request of
-- the same update contained the commit.
function _M.new(deps)
    return setmetatable({
        dict = deps.dict,
        meta = deps.meta,
        revision = deps.revision,
        committed = deps.committed or false,
        crc32 = deps.crc32,
        on_replace = deps.on_replace,
        checksum_delta = 0,
        added_body_hashes = {},
        has_set_pointer = false,
    }, mt)
end

local function is_pointer(key)
    local _, slash = find(key, KIND_PREFIX_PATTERN)
    return slash ~= nil and KINDS[key:sub(1, slash - 1)] == true
end

local function has_body(self, hash)
    -- ttl() returns nil for a missing key. Unlike get(), it does not copy the value.
    return self.dict:ttl("body/" .. hash) ~= nil
end

local ADDED, REMOVED = 1, -1

local function adjust_checksum_for_body(self, sign, hash)
    self.checksum_delta = self.checksum_delta + sign * self.crc32(hash)
end

local function adjust_checksum_for_pointer(self, sign, key, hash)
    if hash then
        self.checksum_delta = self.checksum_delta + sign * self.crc32(key .. hash)
    end
end

local function drop_body(self, hash)
    if has_body(self, hash) then
        adjust_checksum_for_body(self, REMOVED, hash)
    end
    self.dict:delete("body/" .. hash)
end

--- Change the dict, and keep its stored checksum up to date, even if the change fails halfway. change_dict(self, records) makes the change,
-- and adds its effect on the checksum to self.checksum_delta.
local function with_checksum(self, change_dict, records)
    -- The stored checksum is deleted first, so that a crash during the change leaves no checksum, instead of a wrong one.
    local sum = checksum.take(self.dict, self.meta)
    self.checksum_delta = 0
    local ok, error_code, err = change_dict(self, records)
    if sum then
        checksum.write(self.dict, self.meta, sum + self.checksum_delta)
    end
    return ok, error_code, err
end

-- One handler for each type of record. A handler returns true, or nil with the error code and a message.
local operations = {}

operations[record.BODY] = function(self, key, value)
    -- A record with this special key holds the version of the data format instead of a body.
    if key == record.SCHEMA_KEY then
        if value ~= tostring(schema.NUMBER) then
            return nil, WRONG_SCHEMA, "schema " .. value .. " differs from the proxy's schema"
        end
        return true
    end
    if self.committed or not find(key, HASH_PATTERN) then
        return nil, INVALID_RECORD, "a body record follows the commit, or its key is not a hash"
    end
    -- The value is a span: a reference to bytes within the records. They are copied into the dict without becoming a Lua string.
    local ok, err = dict_bytes.safe_add(self.dict, "body/" .. key, span.data_of(value), #value)
    if ok then
        self.added_body_hashes[#self.added_body_hashes + 1] = key
        adjust_checksum_for_body(self, ADDED, key)
        return true
    end
    if err == "exists" then -- the same hash means the same content
        return true
    end
    return nil, OUT_OF_MEMORY, err
end

operations[record.POINTER] = function(self, key, hash)
    if self.committed or not is_pointer(key) or not find(hash, HASH_PATTERN) then
        return nil, INVALID_RECORD, "a pointer record follows the commit, has an unknown kind, or has an invalid hash"
    end
    if not has_body(self, hash) then
        return nil, INVALID_RECORD, "the pointer " .. key .. " refers to data that the proxy has not received"
    end
    local old_hash = self.dict:get(key)
    if self.on_replace and old_hash and old_hash ~= hash then
        self.on_replace(key, old_hash, hash)
    end
    adjust_checksum_for_pointer(self, REMOVED, key, old_hash)
    local ok, err = self.dict:safe_set(key, hash)
    if not ok then
        -- The failed write may have kept or removed the old value, so add back the value that the dict has now.
        adjust_checksum_for_pointer(self, ADDED, key, self.dict:get(key))
        return nil, OUT_OF_MEMORY, err
    end
    adjust_checksum_for_pointer(self, ADDED, key, hash)
    preload_list.add(self.meta, key)
    self.has_set_pointer = true
    return true
end

operations[record.REVISION] = function(self, _, value)
    local revision = find(value, DIGITS_PATTERN) and tonumber(value)
    local is_other_revision = self.revision and revision ~= self.revision
    if not revision or self.committed or is_other_revision then
        return nil, INVALID_RECORD, "a commit record has the wrong revision, or is repeated"
    end
    local ok, err = self.meta:safe_set("revision", revision)
    if not ok then
        return nil, OUT_OF_MEMORY, err
    end
    self.revision = revision
    self.committed = true
    return true
end

operations[record.DELETE] = function(self, key)
    if not self.committed or not is_pointer(key) then
        return nil, INVALID_RECORD, "a delete record comes before the commit, or has an unknown kind"
    end
    adjust_checksum_for_pointer(self, REMOVED, key, self.dict:get(key))
    self.dict:delete(key)
    preload_list.remove(self.meta, key)
    self.meta:incr("deletes", 1, 0) -- a change of this counter tells the workers to evict deleted objects from their caches (state.lua)
    return true
end

operations[record.DROP] = function(self, hash)
    if not self.committed or not find(hash, HASH_PATTERN) then
        return nil, INVALID_RECORD, "a drop record comes before the commit, or has an invalid hash"
    end
    drop_body(self, hash)
    return true
end

function _M:apply_record(op, key, value)
    return operations[op](self, key, value)
end

local function parse_and_apply(self, records)
    local offset = 1
    while offset <= #records do
        local op, key, value, next_offset = record.parse(records, offset)
        if not op then
            return nil, INVALID_RECORD, key -- after a parse error, `key` holds the message
        end
        local ok, error_code, err = self:apply_record(op, key, value)
        if not ok then
            return nil, error_code, err
        end
        offset = next_offset
    end
    return true
end

function _M:apply_records(records)
    return with_checksum(self, parse_and_apply, records)
end

local function drop_added_bodies(self)
    for _, hash in ipairs(self.added_body_hashes) do
        drop_body(self, hash)
    end
    self.added_body_hashes = {}
end

--- Free the bodies that a failed update has added. If the update has already set a pointer or committed, the bodies may be in use,
-- so they stay.
function _M:undo()
    if not self.has_set_pointer and not self.committed then
        with_checksum(self, drop_added_bodies)
    end
end

return _M
