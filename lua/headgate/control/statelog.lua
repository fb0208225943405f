--- Loads the state log into the empty shared dicts when nginx starts. The state log is the file in which the daemon
-- records its configuration updates ("pushes"), so that nginx can start without the daemon.
--
-- The file starts with "HGSTATE1". Batches follow, each of the form "HGB1" flags:u32 revision:u64 length:u32 crc:u32 payload.
-- A push consists of one or more batches, and its last batch has flag 1. Only complete pushes are applied.
-- A payload is a sequence of records, each with an operation, a key and a value, such as "store this route" or "commit revision 7".
-- Reading stops at the first damaged batch.
local apply = require "headgate.control.apply"
local record = require "headgate.control.record"
local schema = require "headgate.control.schema"

local sub = string.sub
local u32 = record.u32 -- u32(text, position) reads a big-endian 32-bit number

local _M = { MAGIC = "HGSTATE1", BATCH_MAGIC = "HGB1" }

local HEADER_BYTES = 24
-- The 1-based positions of the fields in a batch header.
local FLAGS_AT, LENGTH_AT, CRC_AT = 5, 17, 21
local LAST_BATCH_FLAG = 1 -- the lowest bit of the flags
local ENOENT = 2
-- One record of 1 MiB, its header and the longest key.
local MAX_PAYLOAD_BYTES = 1048576 + 7 + 65535

--- Read one batch.
-- @treturn[1] table the fields payload and last (true if the batch completes a push)
-- @treturn[2] nil at the end of the file
-- @treturn[2] string why reading stopped within a batch; nil at a clean end
local function read_batch(file, crc32)
    local header = file:read(HEADER_BYTES)
    if not header then
        return nil
    end
    if #header < HEADER_BYTES or sub(header, 1, 4) ~= _M.BATCH_MAGIC then
        return nil, "a batch header is damaged"
    end
    local length = u32(header, LENGTH_AT)
    if length > MAX_PAYLOAD_BYTES then
        return nil, "a batch is too long"
    end
    local payload = length == 0 and "" or file:read(length)
    if not payload or #payload < length then
        return nil, "the last batch is cut short"
    end
    -- The CRC covers the flags, the revision, the length and the payload.
    if crc32(sub(header, FLAGS_AT, CRC_AT - 1) .. payload) ~= u32(header, CRC_AT) then
        return nil, "a checksum is wrong"
    end
    return { payload = payload, last = u32(header, FLAGS_AT) % 2 == LAST_BATCH_FLAG }
end

-- Check that the first record of a push states the format version ("schema") that this code reads.
local function starts_with_schema(payload)
    local op, key, value = record.parse(payload, 1) -- the record at byte 1; the operation BODY stores a value
    if op ~= record.BODY or key ~= record.SCHEMA_KEY then
        return nil, "a push does not start with its schema"
    end
    if value ~= tostring(schema.NUMBER) then
        return nil, "schema " .. value .. ", this Lua code reads schema " .. schema.NUMBER
    end
    return true
end

-- Write the batches of one push to the dicts. The push must contain a commit record, which makes its revision current.
local function apply_push(deps, batches)
    local ok, err = starts_with_schema(batches[1])
    if not ok then
        return nil, err
    end
    local applier = apply.new({ dict = deps.dict, meta = deps.meta, crc32 = deps.crc32 })
    for _, payload in ipairs(batches) do
        local applied, error_kind, message = applier:all(payload) -- applies all records of the payload
        if not applied then
            applier:undo()
            return nil, error_kind == "memory" and "no memory" or message
        end
    end
    if not applier.committed then
        return nil, "a push has no commit"
    end
    return true
end

-- Apply all complete pushes. Return their number, and an error if reading stopped early.
local function replay_pushes(file, deps)
    local pushes, batches = 0, {}
    while true do
        local batch, err = read_batch(file, deps.crc32)
        if not batch then
            if not err and #batches > 0 then
                err = "the last push is not complete"
            end
            return pushes, err
        end
        batches[#batches + 1] = batch.payload
        if batch.last then
            local ok, message = apply_push(deps, batches)
            if not ok then
                return pushes, message
            end
            pushes = pushes + 1
            batches = {}
        end
    end
end

--- Load a state log.
-- @tparam table deps
--   path: the path of the log, or nil
--   dict, meta: the shared dicts for the configuration and for its metadata
--   open: io.open
--   crc32: the checksum function
-- @treturn table
--   from: "log" if at least one push was loaded, and otherwise "empty"
--   revision: the revision of the loaded state, or 0
--   error: why loading stopped early, or nil
function _M.load(deps)
    if not deps.path then
        return { from = "empty", revision = 0 }
    end
    local file, open_err, code = deps.open(deps.path, "rb")
    if not file then
        if code == ENOENT then -- a missing file is normal at the first start
            return { from = "empty", revision = 0 }
        end
        return { from = "empty", revision = 0, error = open_err }
    end
    local pushes, err = 0, "not a state log"
    if file:read(#_M.MAGIC) == _M.MAGIC then
        pushes, err = replay_pushes(file, deps)
    end
    file:close()
    if pushes == 0 then
        -- The first push may have failed halfway. An empty state is better than a partial state.
        deps.dict:flush_all()
        -- flush_all() only marks the entries as expired. This call frees their memory.
        deps.dict:flush_expired()
        return { from = "empty", revision = 0, error = err }
    end
    return { from = "log", revision = deps.meta:get("revision"), error = err }
end

return _M
