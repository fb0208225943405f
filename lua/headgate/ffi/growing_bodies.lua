--- Watches request bodies of unknown length while nginx writes them to disk, and stops one that
-- outgrows its room. nginx has no hook for that, so a timer looks at the requests, and replaces the
-- file of such a body with /dev/full. The space is free at once, and nginx ends the request at its
-- next write, as it does on a full disk.
local ffi = require "ffi"
local fits = require("headgate.ffi.layout").fits
local new_array = require "headgate.ffi.array"
local variable = require "headgate.ffi.variable"

local C = ffi.C

local _M = {}

pcall(ffi.cdef, [[
int headgate_stamp(int64_t *at) __asm__("time");
int headgate_open(const char *path, int flags) __asm__("open");
int headgate_close(int fd) __asm__("close");
int headgate_dup2(int from, int to) __asm__("dup2");
int headgate_most_files(void) __asm__("getdtablesize");
intptr_t headgate_readlink(const char *path, char *into, size_t size) __asm__("readlink");
]])

local SECONDS = 0.1
local WRITE_ONLY, PATH_MAX = 1, 4096

--- Find the descriptor of a temporary file. Its name is a number that nginx uses once.
local function descriptor(path)
    local ending, link = path:match("/%d+$") .. " (deleted)", new_array("char[?]", PATH_MAX)
    for fd = 0, C.headgate_most_files() - 1 do
        local n = C.headgate_readlink("/proc/self/fd/" .. fd, link, PATH_MAX)
        if n > 0 and ffi.string(link, n):sub(-#ending) == ending then
            return fd
        end
    end
end

--- Write-only, so that nothing but the client's bytes can ever be read from it and sent on.
local function make_full(fd)
    local full = C.headgate_open("/dev/full", WRITE_ONLY)
    if full >= 0 then
        C.headgate_dup2(full, fd)
        C.headgate_close(full)
    end
end

--- @tparam table o ngx; get_request: of resty.core.base; later: see shared/timers.lua
-- @treturn function function(has_room) watches the current request; has_room(bytes, complete) says
--   whether it may go on
function _M.new(o)
    local ngx, watched, running = o.ngx, {}, false

    local function look(body)
        local r = body.request
        local bytes = tonumber(variable.of(r, "request_length"))
        if bytes == body.bytes then
            return
        end
        body.bytes = bytes
        -- A body that is on its way to a peer is complete.
        local file = variable.of(r, "request_body_file")
        if file and not body.has_room(bytes, variable.of(r, "upstream_addr") ~= nil) then
            local fd = descriptor(file)
            if fd then
                make_full(fd)
            end
            body.stopped = true
        end
    end

    -- Sleeps instead of setting timers, which a worker may not do after a reload.
    local function run()
        while next(watched) do
            ngx.sleep(SECONDS)
            for ended, body in pairs(watched) do
                if ended[0] ~= 0 then
                    watched[ended] = nil
                elseif not body.stopped then
                    look(body)
                end
            end
        end
        running = false
    end

    return function(has_room)
        local request = o.get_request()
        local cleanup = fits.cleanup and fits.variable and C.ngx_http_cleanup_add(request, 0) or nil
        if cleanup == nil then
            return
        end
        -- nginx calls time(ended) before it frees the request, however that ends.
        local ended = ffi.new("int64_t[1]")
        watched[ended] = { request = request, has_room = has_room }
        cleanup.handler, cleanup.data = ffi.cast("void *", C.headgate_stamp), ended
        running = running or o.later(0, run) ~= nil
    end
end

return _M
