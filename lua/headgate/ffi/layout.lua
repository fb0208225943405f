--- Checks, once when a worker starts, that the C declarations in structures.lua match ("fit") the memory layout of the running nginx.
--
-- Some features read nginx's internal structures through the FFI, but the layout of these structures depends on nginx's version and build
-- options. So each check lets nginx store known values, such as the port 333, and tests whether they appear in the declared fields. If a
-- check fails, only the features that need its group are lost.
--
-- The checks inspect the fake request that the Lua module creates for the init_worker phase, and objects that they let nginx create.
-- They change nothing that is in use. To avoid a crash, a check follows a pointer only after it has verified the neighbouring fields.
local bit = require "bit"
local ffi = require "ffi"
local challenges = require "headgate.ffi.challenges"
local known_headers = require "headgate.ffi.known_headers"
local structures = require "headgate.ffi.structures"
local unbuffered = require "headgate.ffi.unbuffered"
local find_upstream_handlers = require "headgate.ffi.upstream_handlers"
local variable = require "headgate.ffi.variable"

local C, band, cast = ffi.C, bit.band, ffi.cast

local _M = {}

pcall(ffi.cdef, structures .. [[
const char *ngx_proxy_protocol_read(void *connection, const char *from, const char *to);
headgate_pool *headgate_create_pool(size_t size, void *log) __asm__("ngx_create_pool");
void headgate_destroy_pool(void *pool) __asm__("ngx_destroy_pool");
headgate_buffer *ngx_create_temp_buf(void *pool, size_t size);
void ngx_reusable_connection(void *connection, uintptr_t reusable);
intptr_t ngx_http_upstream_create(void *request);
intptr_t ngx_http_upstream_init_round_robin_peer(void *request, void *upstream);
intptr_t ngx_http_upstream_set_round_robin_peer_session(void *peer, void *data);
intptr_t ngx_http_file_cache_new(void *request);
void ngx_http_file_cache_create_key(void *request);
intptr_t ngx_http_file_cache_set_header(void *request, void *buffer);
]])

local REQUEST, EVENT = ffi.typeof("headgate_request *"), ffi.typeof("headgate_event *")
local CACHE_ENTRY, CACHE_FILE_HEADER = ffi.typeof("headgate_cache_entry *"), ffi.typeof("headgate_cache_head *")
local WORDS = ffi.typeof("void **")
local WORD_BYTES = ffi.sizeof(WORDS)
local REQUEST_SIGNATURE = 0x50545448 -- the bytes "HTTP", with which nginx marks every request
local INVALID_INDEX = 0xd0d0d0d0 -- NGX_INVALID_INDEX, which is the initial index of every event

-- An nginx with QUIC has an extra field in the middle of ngx_connection_t. So we declare the tail of that structure, with the request
-- count and the flags, as a type of its own. The tail begins at one of these two offsets, in words.
local CONNECTION_TAIL = ffi.typeof("headgate_connection_tail *")
local TAIL_OFFSET_WITHOUT_QUIC, TAIL_OFFSET_WITH_QUIC = 20, 21

-- A sample PROXY protocol header. Its addresses differ in length, and its ports differ too, so that no two fields can be confused.
local PROXY_HEADER = "PROXY TCP4 192.0.2.1 192.0.2.22 333 4444\r\n"
-- r.cache points to a structure that describes the request's entry in the response cache. The first fields of that structure depend on the
-- build, so the type CACHE_ENTRY declares only the later fields. check_cache searches for their offset, up to this many words.
local MAX_CACHE_ENTRY_OFFSET = 48
local MD5_OF_EMPTY_STRING = "\xd4\x1d\x8c\xd9\x8f\x00\xb2\x04\xe9\x80\x09\x98\xec\xf8\x42\x7e"
-- nginx's cycle, which holds its global state, embeds a log structure. In some builds that log is five words longer than we
-- declare it, which shifts all later fields of the cycle. These are the possible shifts, in bytes.
local CYCLE_SHIFTS = { 0, 5 * WORD_BYTES }
-- From version 1.25.1 on, nginx itself serves HTTP/2 without TLS (h2c) on the same port as HTTP/1.1.
local NATIVE_H2C_VERSION = 1025001

--- For each group of structures, whether our declarations match nginx. All values are false until check() has run.
_M.fits = {
    variable = false, connection = false, cleanup = false, upstream = false, cache = false,
    h2c = false, overload = false, challenges = false, headers = false,
}

--- The measured sizes and offsets of nginx's connection table. They are valid if fits.overload is true.
_M.table_shape = ffi.new("headgate_table_shape")

-- The offset of the tail within a connection, and of the cache entry within r.cache, in words. Each is false until a check finds it.
local tail_offset, cache_entry_offset = false, false
local fits = _M.fits

function _M.cache_entry(r)
    return cache_entry_offset and r.cache ~= nil and cast(CACHE_ENTRY, r.cache + cache_entry_offset)
end

function _M.connection_tail(connection)
    return tail_offset and cast(CONNECTION_TAIL, cast(WORDS, connection) + tail_offset)
end

local function proxy_header_fits(c)
    local from = cast("const char *", PROXY_HEADER)
    if c.proxy_protocol ~= nil then
        return false
    end
    local header_end = C.ngx_proxy_protocol_read(c, from, from + #PROXY_HEADER)
    if header_end == nil or c.proxy_protocol == nil then
        return false
    end
    local parsed = c.proxy_protocol
    local addresses_fit = parsed.src.len == #"192.0.2.1" and parsed.dst.len == #"192.0.2.22"
    return addresses_fit and parsed.src_port == 333 and parsed.dst_port == 4444
end

local function check_connection(r)
    if r.signature ~= REQUEST_SIGNATURE then
        return false
    end
    local c = r.connection
    if c == nil or c.data ~= r or c.fd ~= -1 then
        return false
    end
    -- The connection must use the request's memory pool. We declare the request's fields in the order cache, ..., states, pool. An nginx
    -- that is built without the cache lacks the field `cache`, so its pool lies one word earlier, where we declare `states`.
    local pool_if_built_without_cache = r.states
    local shares_pool = c.pool == r.pool or c.pool == pool_if_built_without_cache
    if c.pool == nil or not shares_pool then
        return false
    end
    for _, offset in ipairs({ TAIL_OFFSET_WITHOUT_QUIC, TAIL_OFFSET_WITH_QUIC }) do
        local tail = cast(CONNECTION_TAIL, cast(WORDS, c) + offset)
        -- At the right offset, the connection's request count is 1, and its serial number equals the copy that nginx keeps in c.log.
        if tail.requests == 1 and tail.number == c.log.connection and proxy_header_fits(c) then
            tail_offset = offset
            return true
        end
    end
    return false
end

local function check_cleanup(r)
    local first, second = C.ngx_http_cleanup_add(r, 0), C.ngx_http_cleanup_add(r, 8)
    if first == nil or second == nil then
        return false
    end
    local first_fits = first.handler == nil and first.data == nil
    local second_fits = second.handler == nil and second.data ~= nil
    return first_fits and second_fits and second.next == first
end

-- Check the event structure on three samples: the connection's read and write events, and the pending timer at the root of nginx's timer
-- tree.
local function events_fit(c)
    local node = C.ngx_event_timer_rbtree.root
    local timer = cast(EVENT, node - ffi.offsetof("headgate_event", "timer")) -- the event in which this tree node is embedded
    if c.read.data ~= c or c.read.index ~= INVALID_INDEX then
        return false
    end
    if band(c.read.flags, C.HEADGATE_WRITE) ~= 0 or band(c.write.flags, C.HEADGATE_WRITE) == 0 then
        return false
    end
    local timer_is_pending = band(timer.flags, C.HEADGATE_TIMER_SET + C.HEADGATE_TIMED_OUT) == C.HEADGATE_TIMER_SET
    return timer_is_pending and timer.handler ~= nil and timer.log == C.ngx_cycle.log
end

--- Let nginx create r.upstream, and check the position of the log pointer in r.upstream.peer, which describes the connection to the
-- backend. The fields after that pointer are set only in a real request, so hooks.lua and response_buffering.lua verify them at each use.
local function peer_fits(r)
    if r.upstream ~= nil then
        return false
    end
    local status = C.ngx_http_upstream_create(r)
    if status ~= 0 or r.upstream == nil then
        return false
    end
    -- `rest` holds the words after the declared fields. The log is the first or the second word, depending on the nginx version.
    local rest = r.upstream.peer.rest
    return rest[0] == r.connection.log or rest[1] == r.connection.log
end

-- hooks.lua overwrites set_session, so let nginx put its own function there. The argument stands for an upstream without servers: each of
-- its words points to zeros, so its layout does not matter.
local function session_hook_fits(r)
    local zeros, upstream = ffi.new("void *[64]"), ffi.new("void *[64]")
    for i = 0, 63 do
        upstream[i] = zeros
    end
    local peer = r.upstream.peer
    local status = C.ngx_http_upstream_init_round_robin_peer(r, upstream)
    local holds_zeros = zeros[0] == nil -- Reading the array after the call also keeps it from the garbage collector until then.
    return status == 0 and holds_zeros and peer.set_session == cast("void *", C.ngx_http_upstream_set_round_robin_peer_session)
end

-- r.states lists the attempts to reach a backend, and the fake request has made none.
local function check_upstream(r)
    if not fits.connection or not fits.cleanup then
        return false
    end
    -- Unlike check_connection, require r.pool at its declared position, which rules out an nginx that is built without the cache.
    if r.pool ~= r.connection.pool or r.states ~= nil then
        return false
    end
    return events_fit(r.connection) and peer_fits(r) and session_hook_fits(r)
end

local function is_entry_of_empty_key(entry)
    -- nginx stores the MD5 of the cache key twice, in entry.key and in the field that follows it.
    local both_hashes = MD5_OF_EMPTY_STRING:rep(2)
    if ffi.string(entry.key, #both_hashes) ~= both_hashes then
        return false
    end
    -- In a cache file, the response headers start after a binary file header and the line "KEY: <cache key>".
    return entry.header_start == ffi.sizeof("headgate_cache_head") + #"\nKEY: \n"
end

-- Fill the cache entry with marker values, let nginx build the header of a cache file from it, and look for the markers there.
local function cache_entry_fits(r, entry)
    local file_buffer = ffi.new("uint64_t[512]")
    local header = cast(CACHE_FILE_HEADER, file_buffer)
    local function write_header() return C.ngx_http_file_cache_set_header(r, file_buffer) == 0 end

    entry.valid_sec, entry.updating_sec, entry.error_sec, entry.date = 1, 2, 3, 4
    if not write_header() then
        return false
    end
    if header.valid_sec ~= 1 or header.updating_sec ~= 2 or header.error_sec ~= 3 or header.date ~= 4 then
        return false
    end

    -- Test the string fields only after the numbers, because nginx follows their pointers. That is safe only if their neighbours fit.
    entry.etag.data, entry.etag.len = "tag", 3
    entry.vary.data, entry.vary.len = "name", 4
    return write_header() and ffi.string(header.etag) == "tag" and ffi.string(header.vary) == "name"
end

local function check_cache(r)
    -- The cache also relies on unbuffered.lua, which turns off the buffering of a response by calling nginx's own header handlers.
    if not fits.upstream or not unbuffered.find_handlers(C.ngx_cycle.conf) or r.cache ~= nil then
        return false
    end
    local status = C.ngx_http_file_cache_new(r)
    if status ~= 0 or r.cache == nil then
        return false
    end
    C.ngx_http_file_cache_create_key(r)
    for offset = 0, MAX_CACHE_ENTRY_OFFSET do
        local entry = cast(CACHE_ENTRY, r.cache + offset)
        if is_entry_of_empty_key(entry) then
            if not cache_entry_fits(r, entry) then
                return false
            end
            cache_entry_offset = offset
            return true
        end
    end
    return false
end

--- Find out by how much the later fields of nginx's cycle are shifted (see CYCLE_SHIFTS). These fields include the table of all
-- connections.
-- @return a shifted pointer to the cycle, through which those fields can be read; nil if no shift fits
-- @treturn number the slot (index) of the connection c in the table
local function measure_cycle(c)
    for _, shift in ipairs(CYCLE_SHIFTS) do
        local cycle = cast("headgate_cycle *", cast("char *", C.ngx_cycle) + shift)
        -- The arrays of read events and write events run parallel to the table. So at the right shift, the read event and the write event
        -- of c have the same index, which is the slot of c.
        local slot = c.read - cycle.read_events
        local is_in_table = slot > 0 and slot < cycle.connection_n
        if is_in_table and cycle.write_events + slot == c.write then
            _M.table_shape.cycle_shift = shift
            _M.table_shape.capacity = cycle.connection_n
            return cycle, slot
        end
    end
    return nil
end

-- Check the structures that headgate needs to serve HTTP/2 without TLS (h2c). This check runs only on nginx versions that cannot do so
-- themselves. We expect these old versions to have neither QUIC nor the longer log structure that shifts the cycle's fields.
local function check_h2c(r)
    local cycle = C.ngx_cycle
    if not fits.variable or tail_offset ~= TAIL_OFFSET_WITHOUT_QUIC or not events_fit(r.connection) then
        return false
    end
    -- nginx points cycle.log at new_log, which is embedded in the cycle.
    if cycle.log ~= cycle.new_log then
        return false
    end
    -- The cycle's fields must not be shifted, so measure_cycle must return the original pointer.
    local shifted_cycle = measure_cycle(r.connection)
    if shifted_cycle ~= cycle then
        return false
    end
    local pool = C.headgate_create_pool(1024, cycle.log)
    if pool == nil then
        return false
    end
    local buffer = C.ngx_create_temp_buf(pool, 8)
    local pool_fits = pool.current == pool and pool.log == cycle.log
    local is_allocated = buffer ~= nil and buffer.start ~= nil
    local buffer_fits = is_allocated and buffer.pos == buffer.start and buffer.last == buffer.start
    C.headgate_destroy_pool(pool)
    return pool_fits and buffer_fits
end

-- Find the bit with which nginx marks a connection as "reusable", which means that it is idle and may be closed to free its slot.
-- We let nginx set the mark for a moment, and see which bit changes.
-- @treturn number the mask of that bit
-- @treturn boolean whether the cycle's count of reusable connections went up by one, as it should
local function measure_reusable_flag(c, cycle)
    local tail = _M.connection_tail(c)
    local flags_before = tail.flags
    local count_before = cycle.reusable_connections_n
    C.ngx_reusable_connection(c, 1)
    local changed_bit = bit.bxor(tail.flags, flags_before)
    local counter_fits = cycle.reusable_connections_n == count_before + 1
    C.ngx_reusable_connection(c, 0)
    return changed_bit, counter_fits
end

local function check_overload(r)
    if not fits.upstream then
        return false
    end
    local c = r.connection
    local cycle, slot = measure_cycle(c)
    -- Overload protection needs a place to record which Service a connection serves. It borrows the field disk_full_time of the
    -- connection's log structure, which we declare as `account`. nginx must have left that field at 0.
    if not cycle or c.log.account ~= 0 then
        return false
    end
    -- Overload protection also wraps nginx's accept handler. If that symbol is missing, reading it raises an error and fails this check.
    if C.ngx_event_accept == nil then
        return false
    end
    -- The Lua module sets the error flag on all its fake connections, so we must see it at the bit where we expect it.
    local error_flag_fits = band(_M.connection_tail(c).flags, C.HEADGATE_SOCKET_ERROR) ~= 0
    local reusable_flag, counter_fits = measure_reusable_flag(c, cycle)

    local connection_bytes = (cast("char *", c) - cycle.connections) / slot
    _M.table_shape.connection_bytes = connection_bytes
    _M.table_shape.tail_offset = tail_offset * WORD_BYTES
    _M.table_shape.reusable_flag = reusable_flag
    local is_aligned = connection_bytes % WORD_BYTES == 0
    return counter_fits and reusable_flag ~= 0 and error_flag_fits and is_aligned
end

local function check_challenges(r)
    local verified_request = fits.connection and r
    return challenges.check(verified_request)
end

-- The checks run in this order, because later groups depend on earlier groups. The user is told the consequence of a failed check.
local GROUPS = {
    {
        name = "variable", check = variable.fits,
        consequence = "requests use more CPU, and bodies of unknown length are not counted as they grow",
    },
    {
        name = "connection", check = check_connection,
        consequence = "TLS passthrough and Gateways' client certificates refuse connections, "
            .. "and a reload may cut a kept connection",
    },
    {
        name = "cleanup", check = check_cleanup,
        consequence = "bodies of unknown length are not counted as they grow",
    },
    {
        name = "upstream", check = check_upstream,
        consequence = "routes with timeouts, retry or a BackendTLSPolicy answer 500, "
            .. "and hung endpoints are detected only when clients give up",
    },
    { name = "cache", check = check_cache, consequence = "no answer is cached" },
    {
        name = "overload", check = check_overload,
        consequence = "one hung Service or slow client can use up all connections",
    },
    {
        name = "challenges", check = check_challenges,
        consequence = "a response gets only its last WWW-Authenticate line",
    },
    {
        name = "headers", check = known_headers.check,
        consequence = "requests use more CPU, and routes that compress may not cache a response with no-transform",
    },
    {
        name = "h2c", check = check_h2c, only_before_version = NATIVE_H2C_VERSION,
        consequence = "HTTP/2 without TLS is refused",
    },
}

local function describe_mismatch(consequence)
    return "the internal structures of this nginx build differ from those that headgate expects, so " .. consequence
        .. ": upgrade headgate, or install an nginx that it supports"
end

--- Check the handlers for a backend's response, which nginx sets only in a real request. Call it in the balancer phase.
-- @treturn string|nil describes a mismatch
function _M.check_handlers(request)
    if fits.upstream and not find_upstream_handlers(ffi, cast(REQUEST, request)) then
        return describe_mismatch("routes that retry on a status answer 500, and the cache is not used when a backend fails")
    end
    return nil
end

--- @param request the fake request of the init_worker phase. The caller must already have started a timer, which events_fit() inspects.
function _M.check(request, version)
    local r = cast(REQUEST, request)
    local mismatches = {}
    for _, group in ipairs(GROUPS) do
        if version < (group.only_before_version or math.huge) then
            local ok, result = pcall(group.check, r) -- a check raises an error if nginx lacks a symbol that it uses
            fits[group.name] = ok and result == true
            if not fits[group.name] then
                mismatches[group.name] = describe_mismatch(group.consequence) .. (ok and "" or " (" .. tostring(result) .. ")")
            end
        end
    end
    return mismatches
end

return _M
