--- The quotas of the group, in files beside those of this host (shared/quota_files.lua).
-- NAME.ORIGIN has the highest count that one host has reported for each key, and NAME.others the
-- sum over the other hosts. A count that arrives twice therefore changes nothing.
--
-- An origin is a random name of the folder, not that of the host: a host that has lost its disk is
-- a new origin and gets its old counts back, and one that is renamed does not count twice.
local ffi = require "ffi"
local new_array = require "headgate.ffi.array"
local random = require "headgate.ffi.random"
local records = require "headgate.group.records"

local C, sub = ffi.C, string.sub

local _M = {}
local mt = { __index = _M }

pcall(ffi.cdef, [[
typedef struct { size_t count; const char **paths; void *rest[14]; } headgate_found;
int headgate_glob(const char *pattern, int flags, void *on_error, headgate_found *) asm("glob");
void headgate_globfree(headgate_found *) asm("globfree");
int headgate_symlink(const char *target, const char *path) asm("symlink");
long headgate_readlink(const char *path, char *to, size_t n) asm("readlink");
]])

local ORIGIN_DIGITS, KEY_BYTES = 16, 8
local FILE = "^([%w-]+%.%l+)%.(" .. ("%x"):rep(ORIGIN_DIGITS) .. ")$"

--- A slot keeps only the first 8 bytes of a key. They must be enough to find it on another host.
local function whole(key)
    return key .. key
end

--- @tparam table files see quota_files.lua
-- @tparam function md5 ngx.md5_bin
function _M.new(files, md5)
    return setmetatable({ files = files, md5 = md5 }, mt)
end

--- The key under which the group counts a key of this host in the period that ends at a time.
function _M:key(key, ends)
    return sub(self.md5(key .. ends), 1, KEY_BYTES)
end

--- What the other hosts have counted; 0 if that cannot be read.
function _M:others(name, key, ends, now)
    return (self.files:add({ file = name .. ".others", ends = ends }, whole(key), 0, now))
end

--- @treturn string|nil the origin of this host, once it has counted for the group
function _M:origin()
    local text = new_array("char[?]", ORIGIN_DIGITS)
    local length = C.headgate_readlink(self.files.folder .. "/origin", text, ORIGIN_DIGITS)
    return length == ORIGIN_DIGITS and ffi.string(text, ORIGIN_DIGITS) or nil
end

--- Likewise, but it makes one. A link is made whole or not at all, and by one worker only.
function _M:ensure_origin()
    local origin = self:origin()
    if not origin then
        local fresh = random.bytes(ORIGIN_DIGITS / 2):gsub(".", function(c)
            return ("%02x"):format(c:byte())
        end)
        C.headgate_symlink(fresh, self.files.folder .. "/origin")
    end
    return origin or self:origin()
end

--- Store a count in the file of an origin.
-- @treturn number by how much it has risen
-- @treturn string|nil why it is not stored
function _M:store(file, key, count, ends, now)
    local before, err, full = self.files:raise({ file = file, ends = ends }, whole(key), count, now)
    if err or count <= before then
        return 0, err
    end
    -- A full file may have dropped this key earlier, and the sum then has its count already.
    return full and 1 or count - before
end

--- Take the count of another host.
-- @tparam string|nil own the origin of this host, whose counts others may bring back
-- @treturn string|nil why it is not stored
function _M:merge(own, file, key, count, ends, now)
    local name, origin = file:match(FILE)
    if not name or origin == own or #key ~= KEY_BYTES or ends <= now then
        return nil
    end
    local risen, err = self:store(file, key, count, ends, now)
    if risen == 0 then
        return err
    end
    local sum = { file = name .. ".others", ends = ends, requests = math.huge }
    return (select(2, self.files:add(sum, whole(key), risen, now)))
end

--- The first file of an origin that is wanted, from a name on.
local function first_file(self, from, unwanted)
    local found, first = ffi.new("headgate_found"), nil
    if C.headgate_glob(self.files.folder .. "/*.*.*", 0, nil, found) == 0 then
        for i = 0, tonumber(found.count) - 1 do
            local file = ffi.string(found.paths[i]):match("[^/]*$")
            local _, origin = file:match(FILE)
            if origin and file >= from and not unwanted:find(origin, 1, true)
                and (not first or file < first) then
                first = file
            end
        end
    end
    C.headgate_globfree(found)
    return first
end

--- Append the next counts of all origins to a string.buffer, until that has about so many bytes.
-- @tparam string cursor "" at first, and then the last result
-- @tparam string unwanted holds the origins to leave out
-- @treturn string the next cursor; "" at the end
function _M:list(out, bytes, cursor, unwanted, now)
    local from, offset = cursor:match("^(.*):(%d+)$")
    local file = first_file(self, from or "", unwanted)
    if not file then
        return ""
    end
    local text = file
    local rest = self.files:scan(file, file == from and tonumber(offset) or 0, now,
        function(key, count, ends)
            records.put(out, records.QUOTA, key, text, count, ends)
            text = ""
            return #out < bytes
        end)
    return rest and file .. ":" .. rest or file .. "~:0"
end

return _M
