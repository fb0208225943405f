--- Applies records to the shared dicts, for pushes and for the state log. They must come in this
-- order: bodies, pointers, the commit, deletes, drops.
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

local POINTER = "^%l+/"
local KINDS = { host = true, sni = true, upstream = true, cert = true, setting = true }
_M.KINDS = KINDS
local HASH = "^" .. ("%x"):rep(32) .. "$"
local DIGITS = "^%d+$"

--- Start applying.
-- @tparam table o dict: state, meta: the small dict, revision: the number to commit (nil: whatever
--   the commit says), committed: true when the commit came in an earlier part; crc32: function;
--   on_replace: nil, or function(pointer, old_hash, new_hash), called before an object changes
-- @treturn table
function _M.new(o)
    return setmetatable({
        dict = o.dict,
        meta = o.meta,
        revision = o.revision,
        committed = o.committed or false,
        crc32 = o.crc32,
        on_replace = o.on_replace,
        change = 0, -- of the checksum
        added = {},
        pointed = false,
    }, mt)
end

local function is_pointer(key)
    local _, slash = find(key, POINTER)
    return slash ~= nil and KINDS[key:sub(1, slash - 1)] == true
end

--- Count an entry that comes (1) or goes (-1) for the checksum.
-- @tparam string pointer "" for a body
-- @tparam string|nil hash nil: there is no such entry
local function count(self, sign, pointer, hash)
    if hash then
        self.change = self.change + sign * self.crc32(pointer .. hash)
    end
end

local function drop_body(self, hash)
    count(self, -1, "", self.dict:ttl("body/" .. hash) and hash)
    self.dict:delete("body/" .. hash)
end

--- Run work, which changes the dict, and keep the checksum.
local function with_checksum(self, work, records)
    local sum = checksum.take(self.dict, self.meta)
    self.change = 0
    local ok, kind, err = work(self, records)
    if sum then
        checksum.write(self.dict, self.meta, sum + self.change)
    end
    return ok, kind, err
end

local operations = {}

operations[record.BODY] = function(self, key, value)
    if key == record.SCHEMA_KEY then
        if value ~= tostring(schema.NUMBER) then
            return nil, "schema", "schema " .. value .. " is not ours"
        end
        return true
    end
    if self.committed or not find(key, HASH) then
        return nil, "record", "a body after the commit, or one whose key is not a hash"
    end
    local ok, err = dict_bytes.safe_add(self.dict, "body/" .. key, span.data(value), #value)
    if ok then
        self.added[#self.added + 1] = key
        count(self, 1, "", key)
        return true
    end
    if err == "exists" then
        return true
    end
    return nil, "memory", err
end

operations[record.POINTER] = function(self, key, value)
    if self.committed or not is_pointer(key) or not find(value, HASH) then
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
    count(self, -1, key, previous)
    local ok, err = self.dict:safe_set(key, value)
    if not ok then
        count(self, 1, key, self.dict:get(key))
        return nil, "memory", err
    end
    count(self, 1, key, value)
    preload_list.add(self.meta, key)
    self.pointed = true
    return true
end

operations[record.REVISION] = function(self, _, value)
    local revision = find(value, DIGITS) and tonumber(value)
    if not revision or self.committed or (self.revision and revision ~= self.revision) then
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
    count(self, -1, key, self.dict:get(key))
    self.dict:delete(key)
    preload_list.remove(self.meta, key)
    self.meta:incr("deletes", 1, 0) -- workers then look for what they hold and is gone (state.lua)
    return true
end

operations[record.DROP] = function(self, key)
    if not self.committed or not find(key, HASH) then
        return nil, "record", "a drop before the commit, or of no hash"
    end
    drop_body(self, key)
    return true
end

--- Apply one record.
-- @treturn[1] boolean true
-- @treturn[2] nil
-- @treturn[2] string kind of the failure: "record", "memory" or "schema"
-- @treturn[2] string what is wrong, for people
function _M:record(op, key, value)
    return operations[op](self, key, value)
end

local function apply_all(self, records)
    local at = 1
    while at <= #records do
        local op, key, value, next_at = record.parse(records, at)
        if not op then
            return nil, "record", key
        end
        local ok, kind, err = self:record(op, key, value)
        if not ok then
            return nil, kind, err
        end
        at = next_at
    end
    return true
end

--- Apply every record of a string.
-- @tparam string records
-- @treturn[1] boolean true
-- @treturn[2] nil
-- @treturn[2] string kind of the failure
-- @treturn[2] string what is wrong
function _M:all(records)
    return with_checksum(self, apply_all, records)
end

local function drop_added(self)
    for _, hash in ipairs(self.added) do
        drop_body(self, hash)
    end
    self.added = {}
end

--- Take back the bodies that were added: the push failed before it set a pointer, so nobody can
-- refer to them.
function _M:undo()
    if not self.pointed and not self.committed then
        with_checksum(self, drop_added)
    end
end

return _M
