--- Shares request quotas between the edge hosts of a group. The counts are stored in the same folder and format as
-- this host's own quota files (shared/quota_files.lua). For a quota file NAME, there are two more kinds of files:
--
--   NAME.ORIGIN  for each key, the highest count that one host has reported. A duplicate report therefore changes nothing.
--   NAME.others  for each key, the sum of the counts of all other hosts.
--
-- An "origin" is a random ID that identifies a host's quota folder. It is used instead of the hostname for two reasons. A host that
-- has lost its disk gets a new origin, and so receives its old counts from the other hosts. And a renamed host is not counted twice.
local ffi = require "ffi"
local new_array = require "headgate.ffi.array"
local random = require "headgate.ffi.random"
local records = require "headgate.group.records"

local C, sub = ffi.C, string.sub

local _M = {}
local mt = { __index = _M }

-- headgate_found is libc's glob_t. Only its first two fields are read; `rest` reserves room for the others.
pcall(ffi.cdef, [[
typedef struct { size_t count; const char **paths; void *rest[14]; } headgate_found;
int headgate_glob(const char *pattern, int flags, void *on_error, headgate_found *) asm("glob");
void headgate_globfree(headgate_found *) asm("globfree");
int headgate_symlink(const char *target, const char *path) asm("symlink");
long headgate_readlink(const char *path, char *to, size_t n) asm("readlink");
]])

local ORIGIN_DIGITS, KEY_BYTES = 16, 8
-- Splits a file name of the form NAME.ORIGIN, such as "shop.addresses.0123456789abcdef", into these two parts.
local ORIGIN_FILE_PATTERN = "^([%w-]+%.%l+)%.(" .. ("%x"):rep(ORIGIN_DIGITS) .. ")$"

--- Expand an 8-byte key to the 16 bytes that quota_files.lua expects. A file stores only the first 8 bytes of a key,
-- so another host must be able to rebuild the full key from them.
local function expand_key(key)
    return key .. key
end

--- @tparam table files the counter files (shared/quota_files.lua). Its methods take a quota of the form
--   { file = name, ends = end of the period, requests = maximum count }. add() adds to a count, and raise() lifts it to a value.
--   Both return the previous count, an error message, and whether the file was full.
-- @tparam function md5 ngx.md5_bin
function _M.new(files, md5)
    return setmetatable({ files = files, md5 = md5 }, mt)
end

--- Derive the 8-byte key that all hosts use for a local key in one quota period. period_end is in Unix seconds.
function _M:key(key, period_end)
    return sub(self.md5(key .. period_end), 1, KEY_BYTES)
end

--- Return the sum of the other hosts' counts for a key, or 0 if the file cannot be read.
function _M:others(name, key, period_end, now)
    -- Adding 0 only reads the count.
    return (self.files:add({ file = name .. ".others", ends = period_end }, expand_key(key), 0, now))
end

--- Read this host's origin, which is stored as the target of the symlink "origin".
-- @treturn string|nil nil until ensure_origin() has created the origin
function _M:origin()
    local text = new_array("char[?]", ORIGIN_DIGITS)
    local length = C.headgate_readlink(self.files.folder .. "/origin", text, ORIGIN_DIGITS)
    return length == ORIGIN_DIGITS and ffi.string(text, ORIGIN_DIGITS) or nil
end

--- Return this host's origin, and create it if necessary. Creating a symlink is atomic, so only one worker's ID is stored.
function _M:ensure_origin()
    local origin = self:origin()
    if not origin then
        -- Write each random byte as two hex digits.
        local new_origin = random.bytes(ORIGIN_DIGITS / 2):gsub(".", function(c)
            return ("%02x"):format(c:byte())
        end)
        C.headgate_symlink(new_origin, self.files.folder .. "/origin")
    end
    return origin or self:origin()
end

--- Store a count in the file of an origin, unless the stored count is already as high.
-- @treturn number how much the stored count has increased
-- @treturn string|nil an error message
function _M:store(file, key, count, period_end, now)
    local before, err, full = self.files:raise({ file = file, ends = period_end }, expand_key(key), count, now)
    if err or count <= before then
        return 0, err
    end
    if full then
        -- A full file may have evicted this key earlier, so `before` is 0 although NAME.others already includes the key's old count.
        -- Report an increase of only 1, so that those requests are not counted twice.
        return 1
    end
    return count - before
end

--- Merge a count that another host has sent, and add the increase to NAME.others. Invalid and expired counts are ignored.
-- @tparam string|nil own_origin this host's origin. Its counts are ignored when other hosts send them back.
-- @treturn string|nil an error message
function _M:merge(own_origin, file, key, count, period_end, now)
    local name, origin = file:match(ORIGIN_FILE_PATTERN)
    local is_valid = name and #key == KEY_BYTES
    if not is_valid or origin == own_origin or period_end <= now then
        return nil
    end
    local increase, err = self:store(file, key, count, period_end, now)
    if increase == 0 then
        return err
    end
    local sum = { file = name .. ".others", ends = period_end, requests = math.huge }
    local _, add_err = self.files:add(sum, expand_key(key), increase, now)
    return add_err
end

--- Return the alphabetically first NAME.ORIGIN file whose name is not less than `from` and whose origin is not excluded.
local function first_file(self, from, excluded_origins)
    local found = ffi.new("headgate_found")
    local first
    if C.headgate_glob(self.files.folder .. "/*.*.*", 0, nil, found) == 0 then
        for i = 0, tonumber(found.count) - 1 do
            local file = ffi.string(found.paths[i]):match("[^/]*$")
            local _, origin = file:match(ORIGIN_FILE_PATTERN)
            local qualifies = origin and file >= from and not excluded_origins:find(origin, 1, true)
            local is_earlier = not first or file < first
            if qualifies and is_earlier then
                first = file
            end
        end
    end
    C.headgate_globfree(found)
    return first
end

--- Append one page of the stored counts to the string.buffer `out`, until the buffer's size reaches about `bytes`.
-- @tparam string cursor "" for the first page, and then the result of the previous call ("FILE:OFFSET")
-- @tparam string excluded_origins a string that contains the origins to skip
-- @treturn string the cursor of the next page, or "" after the last page
function _M:list(out, bytes, cursor, excluded_origins, now)
    local from, offset = cursor:match("^(.*):(%d+)$")
    local file = first_file(self, from or "", excluded_origins)
    if not file then
        return ""
    end
    local record_file_name = file
    local start = file == from and tonumber(offset) or 0
    local next_offset = self.files:scan(file, start, now,
        function(key, count, period_end)
            records.put(out, records.QUOTA, key, record_file_name, count, period_end)
            record_file_name = "" -- only the first record carries the file name
            return #out < bytes -- Continue the scan while the page has room.
        end)
    if next_offset then
        return file .. ":" .. next_offset
    end
    -- The suffix "~" makes the cursor sort after a finished file, so that the next call continues with the next file.
    return file .. "~:0"
end

return _M
