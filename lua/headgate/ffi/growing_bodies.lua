--- Watches request bodies of unknown length, such as chunked uploads, while nginx writes them to disk, and stops a body that
-- exceeds the allowed disk space. nginx has no hook for that, so a timer polls the requests and replaces the temporary file of such
-- a body with /dev/full. This frees the space at once, and nginx ends the request at its next write, as it does on a full disk.
local ffi = require "ffi"
local layout_matches = require("headgate.ffi.layout").fits
local new_array = require "headgate.ffi.array"
local variable = require "headgate.ffi.variable"

local C = ffi.C

local _M = {}

pcall(ffi.cdef, [[
int headgate_store_time(int64_t *at) __asm__("time");
int headgate_open(const char *path, int flags) __asm__("open");
int headgate_close(int fd) __asm__("close");
int headgate_dup2(int from, int to) __asm__("dup2");
int headgate_max_open_files(void) __asm__("getdtablesize");
intptr_t headgate_readlink(const char *path, char *into, size_t size) __asm__("readlink");
]])

local POLL_SECONDS = 0.1
local O_WRONLY, PATH_MAX = 1, 4096

--- nginx names a temporary file with a unique number. It unlinks the file at once unless Lua reads the body, and the link for
-- ".../0000000042" then ends with "/0000000042 (deleted)".
local function find_descriptor(path)
    local name = path:match("/%d+$")
    local link = new_array("char[?]", PATH_MAX)
    for fd = 0, C.headgate_max_open_files() - 1 do
        local n = C.headgate_readlink("/proc/self/fd/" .. fd, link, PATH_MAX)
        if n > 0 and ffi.string(link, n):gsub(" %(deleted%)$", ""):sub(-#name) == name then
            return fd
        end
    end
end

--- /dev/full is opened write-only, because reading it yields zeros, which nginx must never send to the backend as part of the body.
local function redirect_to_dev_full(fd)
    local full = C.headgate_open("/dev/full", O_WRONLY)
    if full >= 0 then
        C.headgate_dup2(full, fd)
        C.headgate_close(full)
    end
end

--- @treturn function watch(has_room) starts to watch the body of the current request. Whenever the body has grown on disk, the watcher
--   calls has_room(bytes, is_complete) with the size of the request so far, and stops the body if the result is false.
function _M.new(deps)
    -- The bodies that are being watched, as watched_bodies[ended_at] = body. ended_at is a C array with one integer. ended_at[0] is 0
    -- while the request is alive, and nginx sets it when the request ends (see watch() below). A body has these fields:
    --   request, has_room  the nginx request, and the callback that was passed to watch()
    --   bytes              the size of the request at the last poll
    --   stopped            true once the body is complete, or has_room has returned false
    -- A stopped body stays until its request has ended, because nginx still writes to ended_at.
    local watched_bodies = {}
    local is_polling = false
    local ngx = deps.ngx

    local function check_body(body)
        local r = body.request
        -- $upstream_addr is set once nginx contacts the backend, which means that the body is complete, or is streamed. Each read of a
        -- variable takes memory from the request, so polling must not go on during a response that may last for days.
        local is_complete = variable.get_from_request(r, "upstream_addr") ~= nil
        body.stopped = is_complete
        local bytes = tonumber(variable.get_from_request(r, "request_length"))
        if bytes == body.bytes then
            return
        end
        body.bytes = bytes
        local file = variable.get_from_request(r, "request_body_file")
        if not file then -- the body is still in memory
            return
        end
        if not body.has_room(bytes, is_complete) then
            local fd = find_descriptor(file)
            if fd then
                redirect_to_dev_full(fd)
            end
            body.stopped = true
        end
    end

    -- Poll until no body grows any more. A single timer sleeps in a loop, because after a reload the old worker still has uploads to
    -- watch, but can no longer set new timers.
    local function poll_bodies()
        repeat
            ngx.sleep(POLL_SECONDS)
            local is_growing = false
            for ended_at, body in pairs(watched_bodies) do
                if ended_at[0] ~= 0 then
                    watched_bodies[ended_at] = nil
                elseif not body.stopped then
                    check_body(body)
                    is_growing = is_growing or not body.stopped
                end
            end
        until not is_growing
        is_polling = false
    end

    local function watch(has_room)
        local request = deps.get_request()
        if not layout_matches.cleanup or not layout_matches.variable then
            return
        end
        local cleanup = C.ngx_http_cleanup_add(request, 0) -- 0: nginx need not allocate data for the handler
        if cleanup == nil then
            return
        end
        -- The polling timer must not touch a freed request, so it has to learn when the request ends. nginx calls
        -- cleanup.handler(cleanup.data) before it frees a request, but a Lua function is not safe as a C callback here. So the handler is
        -- libc's time(), declared above as headgate_store_time. The call time(ended_at) overwrites the 0 in ended_at with the current time,
        -- and poll_bodies() notices that.
        local ended_at = ffi.new("int64_t[1]")
        watched_bodies[ended_at] = { request = request, has_room = has_room }
        cleanup.handler = ffi.cast("void *", C.headgate_store_time)
        cleanup.data = ended_at
        if not is_polling then
            local timer = deps.later(0, poll_bodies)
            is_polling = timer ~= nil
        end
    end

    return watch
end

return _M
