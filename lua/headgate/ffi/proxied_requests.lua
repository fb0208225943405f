--- Finds and inspects, from a timer, the requests that have a connection to a peer. A request may
-- end as soon as the caller yields, so no result of this module may be used after that.
local bit = require "bit"
local ffi = require "ffi"
local fits = require("headgate.ffi.layout").fits
require "headgate.ffi.variable" -- declares ngx_http_get_variable

local C, band, cast, tonumber = ffi.C, bit.band, ffi.cast, tonumber

local _M = {}

pcall(ffi.cdef, [[
typedef struct headgate_timer_node {
    uintptr_t key;
    struct headgate_timer_node *left, *right;
} headgate_timer_node;
extern struct { headgate_timer_node *root, *sentinel; } headgate_timer_tree
    __asm__("ngx_event_timer_rbtree");
extern volatile uintptr_t ngx_current_msec;
void ngx_rbtree_insert(void *tree, void *node);
void ngx_rbtree_delete(void *tree, void *node);
]])

local REQUEST = ffi.typeof("headgate_request *")
local CONNECTION = ffi.typeof("headgate_connection *")
local EVENT = ffi.typeof("headgate_event *")
local TRY = ffi.typeof("headgate_try *")
local TEXT = ffi.typeof("headgate_text *")
local BYTES = ffi.typeof("char *")
local INTEGER = ffi.typeof("intptr_t")
local TIMER_OFFSET = ffi.offsetof("headgate_event", "timer")
local REQUEST_SIGNATURE = 0x50545448
local SMALLEST_POINTER = 4096
-- Bits of ngx_http_variable_value_t.
local VALUE_LENGTH, VALUE_NOT_FOUND = 0x0fffffff, 0x40000000

--- The request at an address that list() has returned.
function _M.at(place)
    local request = cast(REQUEST, place)
    return request
end

--- @treturn number|nil the address of the request, if the timer is that of its peer connection
local function owner_of(node, wanted)
    local event = cast(EVENT, cast(BYTES, node) - TIMER_OFFSET)
    local connection = cast(CONNECTION, event.data)
    if cast(INTEGER, connection) < SMALLEST_POINTER
        or connection.read ~= event and connection.write ~= event then
        return nil
    end
    local request = connection.data
    local place = tonumber(cast(INTEGER, request))
    return wanted[place] and request.signature == REQUEST_SIGNATURE and request.upstream ~= nil
        and request.upstream.peer.connection == connection and place or nil
end

--- List the requests that wait for a peer. Each such wait has a timeout, so they are all found
-- through nginx's tree of timers. An address in `wanted` is never followed by itself, because its
-- request may have been freed.
-- @tparam table wanted has the addresses of the requests of interest as its keys
-- @treturn table their addresses; one that waits to read and to write is listed twice
function _M.list(wanted)
    local found = {}
    if not (fits.upstream and fits.variable) or next(wanted) == nil then
        return found
    end
    local tree = C.headgate_timer_tree
    local stack = { tree.root }
    while #stack > 0 do
        local node = table.remove(stack)
        while node ~= tree.sentinel do
            found[#found + 1] = owner_of(node, wanted)
            stack[#stack + 1] = node.right
            node = node.left
        end
    end
    return found
end

--- Has the peer sent the response headers?
function _M.has_response(request)
    local tries = request.states
    local current = cast(TRY, tries.first + (tries.count - 1) * tries.size)
    return cast(INTEGER, current.header_time) >= 0
end

--- Milliseconds since the first try began.
function _M.age_ms(request)
    local age = tonumber(C.ngx_current_msec - request.upstream.peer.start_time)
    return age
end

--- @treturn string such as "10.0.0.1:80"
function _M.peer_address(request)
    local name = cast(TEXT, request.upstream.peer.address[2])
    return name ~= nil and ffi.string(name.data, name.len) or ""
end

--- Read an nginx variable of the request.
-- @treturn string|nil
function _M.variable(request, name)
    local hash = C.ngx_hash_key(name, #name)
    local value = C.ngx_http_get_variable(request, ffi.new("headgate_name", #name, name), hash)
    return value ~= nil and band(value.bits, VALUE_NOT_FOUND) == 0
        and ffi.string(value.data, band(value.bits, VALUE_LENGTH)) or nil
end

--- When the read from the peer times out, in milliseconds of nginx's clock.
function _M.read_deadline(request)
    local deadline = tonumber(request.upstream.peer.connection.read.timer.key)
    return deadline
end

--- Let the current read from the peer wait for at least `ms` from now.
function _M.extend_read_timeout(request, ms)
    local event = request.upstream.peer.connection.read
    local deadline = C.ngx_current_msec + ms
    -- With a rate limit, the same timer also ends the pauses between reads.
    local state = band(event.flags, C.HEADGATE_TIMER_SET + C.HEADGATE_DELAYED)
    if state == C.HEADGATE_TIMER_SET and event.timer.key < deadline then
        C.ngx_rbtree_delete(C.headgate_timer_tree, event.timer)
        event.timer.key = deadline
        C.ngx_rbtree_insert(C.headgate_timer_tree, event.timer)
    end
end

return _M
