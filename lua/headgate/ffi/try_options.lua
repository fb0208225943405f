--- Sets, for a single request, two options that nginx only offers in nginx.conf: ignoring a client
-- that aborts, and not using keepalive connections. Upstreams with concurrency limits need both,
-- and their limits change without a reload.
--
-- The structures involved exist only during a request, so layout.lua cannot check them. Each
-- function checks them before it writes, and returns false if they do not look as expected.
local bit = require "bit"
local ffi = require "ffi"
local set_timeouts = require("ngx.balancer").set_timeouts
local get_request = require("resty.core.base").get_request
local fits = require("headgate.ffi.layout").fits

local C, cast = ffi.C, ffi.cast

local _M = {}

pcall(ffi.cdef, [[
/* ngx_queue_t */
typedef struct headgate_queue_link { struct headgate_queue_link *prev, *next; } headgate_queue_link;
/* ngx_http_upstream_keepalive_srv_conf_t, with room for its later fields */
typedef struct {
    uintptr_t max_cached, requests, time, timeout;
    headgate_queue_link cache, free;
    uintptr_t rest[8];
} headgate_keepalive_pool;
/* ngx_http_upstream_keepalive_peer_data_t */
typedef struct { headgate_keepalive_pool *pool; void *upstream; } headgate_keepalive_user;
extern headgate_queue_link headgate_posted_events[1] __asm__("ngx_posted_events");
void ngx_http_request_empty_handler(void *request);
]])

local REQUEST = ffi.typeof("headgate_request *")
local KEEPALIVE_USER = ffi.typeof("headgate_keepalive_user *")
local LINK = ffi.typeof("headgate_queue_link *")
local FIELDS = ffi.typeof("uintptr_t *")
local POINTER = ffi.typeof("void *")
local SMALLEST_POINTER = 4096

-- ngx_http_upstream_t has the pointer to its configuration among this many fields.
local UPSTREAM_FIELDS = 64
-- In ngx_http_upstream_conf_t, a run of flags begins with `buffering` and ends before the pointer
-- temp_path. Newer versions of nginx have more flags, but ignore_client_abort is the fourth last.
local BUFFERING, PASS_REQUEST_HEADERS = 20, 22
local FIRST_TEMP_PATH, LAST_TEMP_PATH, ABORT_BEFORE_TEMP_PATH = 28, 32, 4

local snapshot = ffi.new("uintptr_t[?]", UPSTREAM_FIELDS)
-- nginx's handler that ends a request whose client has left. It has no exported name.
local abort_handler

--- Give the request its own copy of the proxy configuration. The first set_timeouts() of a request
-- makes that copy, so the field that it changes is the pointer to the copy.
local function private_configuration(upstream)
    local fields = cast(FIELDS, upstream)
    ffi.copy(snapshot, fields, ffi.sizeof(snapshot))
    set_timeouts()
    for i = 0, UPSTREAM_FIELDS - 1 do
        if fields[i] ~= snapshot[i] then
            return fields[i] >= SMALLEST_POINTER and cast(FIELDS, fields[i]) or nil
        end
    end
end

local function find_abort_flag(configuration)
    for i = BUFFERING, LAST_TEMP_PATH do
        if configuration[i] > 1 then
            return i >= FIRST_TEMP_PATH and configuration[i] >= SMALLEST_POINTER
                and configuration[PASS_REQUEST_HEADERS] == 1 and i - ABORT_BEFORE_TEMP_PATH
        end
    end
end

--- Keep waiting for the peer's response if the client leaves, as proxy_ignore_client_abort does.
-- Call it in the balancer phase of the first try, before any timeout is set.
-- @treturn boolean
function _M.ignore_client_abort()
    local request = cast(REQUEST, get_request())
    local configuration = fits.upstream and private_configuration(request.upstream)
    local flag = configuration and find_abort_flag(configuration)
    if not flag then
        return false
    end
    if configuration[flag] == 0 then
        -- nginx has installed its handlers already. It reads the flag again after a streamed body.
        configuration[flag] = 1
        abort_handler = abort_handler or request.read_event_handler
        request.read_event_handler = cast(POINTER, C.ngx_http_request_empty_handler)
        request.write_event_handler = request.read_event_handler
    end
    return true
end

--- Have nginx run the handler of an event after the current timer.
local function post(event)
    if bit.band(event.flags, C.HEADGATE_POSTED) == 0 then
        event.flags = bit.bor(event.flags, C.HEADGATE_POSTED)
        local head = cast(LINK, C.headgate_posted_events)
        local link = cast(LINK, event.queue)
        link.prev = head.prev
        link.next = head
        head.prev.next = link
        head.prev = link
    end
end

--- Undo ignore_client_abort(), and have nginx check whether the client has left in the meantime.
-- @param request see proxied_requests.lua
function _M.resume_client_abort(request)
    if abort_handler
        and request.read_event_handler == cast(POINTER, C.ngx_http_request_empty_handler) then
        request.read_event_handler = abort_handler
        post(request.connection.read)
    end
end

-- A pool that is always empty, and accepts no connection because it allows 0 requests on each.
local empty_pool = ffi.new("headgate_keepalive_pool")
for _, list in ipairs({ empty_pool.cache, empty_pool.free }) do
    list.prev = list
    list.next = list
end

local function is_list(head)
    local first = cast(FIELDS, head)[1]
    return first >= SMALLEST_POINTER and first % 8 == 0 and head.next.prev == cast(LINK, head)
end

--- In the balancer phase: open a new connection to the peer, and close it after the response.
-- @treturn boolean
function _M.bypass_keepalive()
    if not fits.upstream then
        return false
    end
    local upstream = cast(REQUEST, get_request()).upstream
    local user = cast(KEEPALIVE_USER, upstream.peer.data)
    if user == nil or user.upstream ~= cast(POINTER, upstream) then
        return true -- the pool keeps no connections
    end
    if not (is_list(user.pool.free) and is_list(user.pool.cache)) then
        return false
    end
    user.pool = empty_pool
    return true
end

return _M
