--- Copies nginx's messages about requests to its error log, without query strings. nginx appends
-- the request line, the peer's address and the Referer to each of them, and has no setting to stop
-- that. So it writes them to a queue, which is a file in memory, and a timer copies them.
--
-- Copied messages are punched out of the file. They take no memory, and the next reader begins
-- after them, even after a crash.
local bit = require "bit"
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"

local find, gsub, match, sub = string.find, string.gsub, string.match, string.sub
local C, concat, tonumber = ffi.C, table.concat, tonumber

local _M = {}
local mt = { __index = _M }

pcall(ffi.cdef, [[
int open(const char *path, int flags, ...);
int close(int fd);
int flock(int fd, int operation);
int64_t lseek(int fd, int64_t offset, int whence);
int64_t pread(int fd, void *buffer, size_t count, int64_t offset);
int fallocate(int fd, int mode, int64_t offset, int64_t length);
int ftruncate(int fd, int64_t length);
]])

--- The interval between two polls.
_M.SECONDS = 0.5

-- fcntl.h, unistd.h, sys/file.h and linux/falloc.h of Linux.
local READ_WRITE, CLOSE_ON_EXEC = 2, 0x80000
local END, DATA = 2, 3
local LOCK_NOW = bit.bor(2, 4)
local PUNCH_KEEPING_SIZE = bit.bor(1, 2)
local CHUNK = 64 * 1024
local CHUNKS_PER_POLL = 160

-- The fields of nginx's messages about requests, in their order (ngx_http_log_error_handler).
local FIELDS = {
    ', request: "', '", subrequest: "', '", upstream: "', '", host: "', '", referrer: "',
}
-- nginx logs this for each upload that does not fit into memory. Nobody can act on it.
local NOISE = " is buffered to a temporary file "

--- Remove the query and the fragment from a URL or a request line.
local function without_query(text)
    local path, rest = match(text, "^([^?#]*)(.*)$")
    if rest == "" then
        return text
    end
    return path .. (match(rest, " HTTP/[%d.]+$") or "")
end

--- A message without queries.
-- @tparam string line
-- @treturn string|nil nil if the message is dropped
function _M.clean(line)
    if find(line, NOISE, 1, true) then
        return nil
    end
    local from, to = find(line, FIELDS[1], 1, true)
    if not from then
        return line
    end
    local parts, n, field = { sub(line, 1, to) }, 1, FIELDS[1]
    for i = 2, #FIELDS + 1 do
        local next_from, next_to
        if i <= #FIELDS then
            next_from, next_to = find(line, FIELDS[i], to + 1, true)
        end
        if next_from or i > #FIELDS then
            local value = sub(line, to + 1, next_from and next_from - 1 or nil)
            local closed = not next_from and sub(value, -1) == '"'
            value = closed and sub(value, 1, -2) or value
            -- A host name has no quote, so a client has forged what follows one.
            value = field == FIELDS[4] and match(value, '^[^"?]*') or without_query(value)
            n = n + 1
            parts[n] = value .. (next_from and FIELDS[i] or closed and '"' or "")
            field, to = FIELDS[i], next_to
        end
    end
    return concat(parts)
end

--- @tparam table o path: of the queue; write: function(text, bytes that still wait); yield:
--   function() lets others run; verbatim: the lines are those of an access log, and stay unchanged
function _M.new(o)
    return setmetatable({
        path = o.path, write = o.write, yield = o.yield, buffer = new_array("char[?]", CHUNK),
        size = -1, verbatim = o.verbatim,
    }, mt)
end

--- Copy the complete lines of a chunk.
-- @treturn number how many bytes of it are done
local function copy_lines(self, text, backlog)
    local done = match(text, "^.*()\n") or #text == CHUNK and #text or 0
    if done == 0 then
        return 0
    end
    local lines, n = {}, 0
    for line in string.gmatch(gsub(sub(text, 1, done), "^%z+", ""), "[^\n]+") do
        local clean = self.verbatim and line or _M.clean(line)
        if clean then
            n = n + 1
            lines[n] = clean .. "\n"
        end
    end
    if n > 0 then
        self.write(concat(lines), backlog)
    end
    return done
end

--- @treturn boolean|nil true: nothing is left
local function drain(self, fd)
    for _ = 1, CHUNKS_PER_POLL do
        local at = C.lseek(fd, 0, DATA)
        if at < 0 then
            return true
        end
        local n = tonumber(C.pread(fd, self.buffer, CHUNK, at))
        local text = n > 0 and ffi.string(self.buffer, n) or ""
        local done = copy_lines(self, text, tonumber(C.lseek(fd, 0, END) - at))
        if done == 0 then
            return true
        end
        if C.fallocate(fd, PUNCH_KEEPING_SIZE, at, done) ~= 0 then
            -- A file system without holes: what comes in this moment is lost.
            C.ftruncate(fd, 0)
        end
        self.yield()
    end
end

--- Copy new messages. Runs in a timer.
function _M:drain()
    local fd = C.open(self.path, bit.bor(READ_WRITE, CLOSE_ON_EXEC))
    if fd < 0 then
        return
    end
    local size = tonumber(C.lseek(fd, 0, END))
    -- During a reload, another worker may hold the lock.
    if size ~= self.size and C.flock(fd, LOCK_NOW) == 0 then
        self.size = drain(self, fd) and size or -1
    end
    C.close(fd)
end

return _M
