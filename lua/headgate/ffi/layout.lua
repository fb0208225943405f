--- Checks, once when a worker starts, that the C declarations in structures.lua match ("fit") the memory layout of the running nginx.
--
-- Some features read nginx's internal structures through the FFI, but the layout of these depends on nginx's version and build options.
-- So a check lets nginx store known values, such as the port 333, and tests whether they appear in the declared fields. If a check
-- fails, only the features that need it are lost (see GROUPS at the end). A "word" is the size of a pointer.
--
-- The checks inspect the fake request that the Lua module creates for the init_worker phase, and objects that they let nginx create.
-- They change nothing that is in use. To avoid a crash, a check follows a pointer only after it has verified the neighbouring fields.
local bit = require "bit"
local ffi = require "ffi"
local challenges = require "headgate.ffi.challenges"
local structures = require "headgate.ffi.structures"
local unbuffered = require "headgate.ffi.unbuffered"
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
intptr_t ngx_http_file_cache_new(void *request);
void ngx_http_file_cache_create_key(void *request);
intptr_t ngx_http_file_cache_set_header(void *request, void *buffer);
]])

local REQUEST, EVENT = ffi.typeof("headgate_request *"), ffi.typeof("headgate_event *")
local WORDS, SOCKET = ffi.typeof("void **"), ffi.typeof("headgate_socket *")
-- nginx marks every request with the bytes "HTTP", and initializes the index of an event to NGX_INVALID_INDEX.
local SIGNATURE, INVALID_INDEX = 0x50545448, 0xd0d0d0d0
-- headgate_socket declares the later fields of a connection, such as its request count and flags. These are their possible offsets
-- within the connection, in words, depending on how nginx was built.
local WITHOUT_QUIC, WITH_QUIC = 20, 21
local PROXY_HEADER = "PROXY TCP4 192.0.2.1 192.0.2.22 333 4444\r\n"
local ENTRY, HEAD = ffi.typeof("headgate_cache_entry *"), ffi.typeof("headgate_cache_head *")
-- The headgate_cache_entry fields begin within this many words of r.cache. We recognize them by their two cache keys,
-- which are both the MD5 of the empty string in our check.
local MAX_ENTRY_OFFSET = 48
local EMPTY_KEYS = ("\xd4\x1d\x8c\xd9\x8f\x00\xb2\x04\xe9\x80\x09\x98\xec\xf8\x42\x7e"):rep(2)
-- By how many bytes ngx_log_t may be longer than it is declared.
local LOG_PADDINGS = { 0, 5 * ffi.sizeof(WORDS) }
-- From version 1.25.1 on, nginx itself serves HTTP/2 without TLS (h2c) on the same port as HTTP/1.1.
local NATIVE_H2C = 1025001

--- For each group of structures, whether our declarations match nginx. All values are false until check() has run.
_M.fits = {
    variable = false, connection = false, cleanup = false, upstream = false, cache = false,
    h2c = false, overload = false, challenges = false,
}

--- The measured sizes and offsets of nginx's connection table. They are valid if fits.overload is true.
_M.table_shape = ffi.new("headgate_table_shape")

-- The two offsets are in words. They are false until the checks have found them.
local socket_offset, entry_offset = false, false
local fits = _M.fits

--- @return the headgate_cache_entry fields of a request's entry in the response cache; false if it has no entry
function _M.cache_entry(r)
    return entry_offset and r.cache ~= nil and cast(ENTRY, r.cache + entry_offset)
end

--- @return the headgate_socket fields of a connection; false unless fits.connection is true
function _M.socket(connection)
    return socket_offset and cast(SOCKET, cast(WORDS, connection) + socket_offset)
end

-- Let nginx parse PROXY_HEADER, and check that the address lengths and the ports appear in the declared fields.
local function reads_proxy_header(c)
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

-- Check the request and connection structures, and find socket_offset.
local function check_connection(r)
    if r.signature ~= SIGNATURE then
        return false
    end
    -- The fake connection must point back to the request, and have no socket.
    local c = r.connection
    if c == nil or c.data ~= r or c.fd ~= -1 then
        return false
    end
    -- It must share the request's memory pool. In an nginx without the cache, that pool comes one field earlier, where we
    -- declare `states` (the list of the request's tries at backends).
    local shares_pool = c.pool == r.pool or c.pool == r.states
    if c.pool == nil or not shares_pool then
        return false
    end
    for _, offset in ipairs({ WITHOUT_QUIC, WITH_QUIC }) do
        local socket = cast(SOCKET, cast(WORDS, c) + offset)
        -- At the right offset, the connection has one request, and its serial number equals the copy in its log.
        if socket.requests == 1 and socket.number == c.log.connection and reads_proxy_header(c) then
            socket_offset = offset
            return true
        end
    end
    return false
end

-- Let nginx add two cleanup handlers, with 0 and 8 bytes of data, and check their fields and the link between them.
local function check_cleanup(r)
    local first, second = C.ngx_http_cleanup_add(r, 0), C.ngx_http_cleanup_add(r, 8)
    if first == nil or second == nil then
        return false
    end
    local first_fits = first.handler == nil and first.data == nil
    local second_fits = second.handler == nil and second.data ~= nil
    return first_fits and second_fits and second.next == first
end

-- Check the event structure on three samples: the connection's read and write events, and the pending timer at the root
-- of nginx's timer tree. Only the write event may have the write flag, and the timer must be set but not expired.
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

--- Let nginx create an upstream structure, and check the position of the log pointer in its peer. The fields after that pointer
-- are set only in a real request, so hooks.lua and response_buffering.lua verify them at each use.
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

-- Check the structures that are used for proxying. The fake request has contacted no backend, so it must have no `states`.
local function check_upstream(r)
    if not fits.connection or not fits.cleanup then
        return false
    end
    if r.pool ~= r.connection.pool or r.states ~= nil then
        return false
    end
    return events_fit(r.connection) and peer_fits(r)
end

--- Let nginx create a cache entry, fill it with marker values, and check that they appear in the header of the cache file.
-- Nothing else uses this entry, so it is safe to write to it once the fields around the timestamps are verified.
local function check_cache(r)
    -- The cache also needs nginx's handlers of response headers, which find_handlers() locates.
    if not fits.upstream or not unbuffered.find_handlers(C.ngx_cycle.conf) or r.cache ~= nil then
        return false
    end
    local status = C.ngx_http_file_cache_new(r)
    if status ~= 0 or r.cache == nil then
        return false
    end
    C.ngx_http_file_cache_create_key(r)
    for offset = 0, MAX_ENTRY_OFFSET do
        local entry = cast(ENTRY, r.cache + offset)
        local file = ffi.new("uint64_t[512]") -- a buffer of 4 KiB, into which nginx writes the header of the cache file
        -- At the right offset, we see both keys, and header_start is the size of a file header with an empty key line.
        if ffi.string(entry.key, #EMPTY_KEYS) == EMPTY_KEYS
            and entry.header_start == ffi.sizeof("headgate_cache_head") + #"\nKEY: \n" then
            local head = cast(HEAD, file)
            local function write_header() return C.ngx_http_file_cache_set_header(r, file) == 0 end
            entry.valid_sec, entry.updating_sec, entry.error_sec, entry.date = 1, 2, 3, 4
            local written = write_header()
            local lifetimes_fit = head.valid_sec == 1 and head.updating_sec == 2 and head.error_sec == 3
            if not written or not lifetimes_fit or head.date ~= 4 then
                return false
            end
            -- The timestamps fit. Accept the offset if the two text fields also reach the file header.
            entry.etag.data, entry.etag.len = "tag", 3
            entry.vary.data, entry.vary.len = "name", 4
            written = write_header()
            local texts_fit = written and ffi.string(head.etag) == "tag" and ffi.string(head.vary) == "name"
            entry_offset = texts_fit and offset
            return texts_fit
        end
    end
    return false
end

--- Find the table of connections in nginx's cycle, the structure that holds its global state.
-- @return the cycle, shifted so that the fields after its log line up with our declaration; nil if the table was not found
-- @treturn number the slot of the connection c
local function find_table(c)
    for _, padding in ipairs(LOG_PADDINGS) do
        local cycle = cast("headgate_cycle *", cast("char *", C.ngx_cycle) + padding)
        -- The arrays of read events and write events run parallel to the table, so c must have the same index in both.
        local slot = c.read - cycle.read_events
        if slot > 0 and slot < cycle.connection_n and cycle.write_events + slot == c.write then
            _M.table_shape.cycle_shift = padding
            _M.table_shape.capacity = cycle.connection_n
            return cycle, slot
        end
    end
    return nil
end

-- Check the structures for HTTP/2 without TLS. Only old nginx versions need this, so we expect no QUIC and an unshifted cycle.
-- Then let nginx create a pool and an empty buffer, and check their fields.
local function check_h2c(r)
    local cycle = C.ngx_cycle
    if not fits.variable or socket_offset ~= WITHOUT_QUIC or not events_fit(r.connection) then
        return false
    end
    -- nginx points cycle.log at new_log, which is embedded in the cycle.
    if cycle.log ~= cycle.new_log or find_table(r.connection) ~= cycle then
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

--- Measure the connection table. The position of the fake connection in the table gives the size of a slot. Then nginx
-- briefly marks the connection as reusable, which reveals the "reusable" flag and verifies the counter of reusable connections.
local function check_overload(r)
    if not fits.upstream then
        return false
    end
    local c = r.connection
    local cycle, slot = find_table(c)
    -- Overload protection stores a number in the log's field `account`, so that field must be unused. It also needs the function
    -- ngx_event_accept. If nginx lacks that symbol, reading it raises an error, which _M.check() catches.
    if not cycle or c.log.account ~= 0 or C.ngx_event_accept == nil then
        return false
    end
    local socket = _M.socket(c)
    local flags_before = socket.flags
    local count_before = cycle.reusable_connections_n
    C.ngx_reusable_connection(c, 1)
    local flag = bit.bxor(socket.flags, flags_before) -- the bit that the call has changed
    local counted = cycle.reusable_connections_n == count_before + 1
    C.ngx_reusable_connection(c, 0)

    local connection_bytes = (cast("char *", c) - cycle.connections) / slot
    _M.table_shape.connection_bytes = connection_bytes
    _M.table_shape.socket_offset = socket_offset * ffi.sizeof(WORDS)
    _M.table_shape.reusable_flag = flag
    -- The Lua module marks its fake connections as broken.
    local has_error_flag = band(flags_before, C.HEADGATE_SOCKET_ERROR) ~= 0
    local found_flag = counted and flag ~= 0
    local is_aligned = connection_bytes % ffi.sizeof(WORDS) == 0
    return found_flag and has_error_flag and is_aligned
end

-- The checks run in this order, because later groups depend on earlier groups. `without` tells the user the consequence of
-- a failed check. `before` limits a check to nginx versions below that number.
local GROUPS = {
    {
        name = "variable", check = variable.fits,
        without = "requests cost more, and bodies of unknown length are not counted as they grow",
    },
    {
        name = "connection", check = check_connection,
        without = "TLS passthrough and Gateways' client certificates refuse connections, "
            .. "and a reload may cut a kept connection",
    },
    {
        name = "cleanup", check = check_cleanup,
        without = "bodies of unknown length are not counted as they grow",
    },
    {
        name = "upstream", check = check_upstream,
        without = "routes with timeouts, retry or a BackendTLSPolicy answer 500, "
            .. "and hung endpoints are detected only when clients give up",
    },
    { name = "cache", check = check_cache, without = "no answer is cached" },
    {
        name = "overload", check = check_overload,
        without = "one hung Service or slow client can use up all connections",
    },
    {
        -- This check gets false in place of the request if the request's fields could not be verified.
        name = "challenges", check = function(r) return challenges.check(fits.connection and r) end,
        without = "a response gets only its last WWW-Authenticate line",
    },
    {
        name = "h2c", check = check_h2c, before = NATIVE_H2C,
        without = "HTTP/2 without TLS is refused",
    },
}

--- Run all checks.
-- @param request the fake request of the init_worker phase; the caller must already have started a timer
-- @tparam number version of nginx, as in ngx.config
-- @treturn table maps the name of each mismatched group to a message for the user
function _M.check(request, version)
    local r = cast(REQUEST, request)
    local mismatches = {}
    for _, group in ipairs(GROUPS) do
        if version < (group.before or math.huge) then
            local ok, result = pcall(group.check, r) -- it fails where nginx lacks a symbol
            fits[group.name] = ok and result == true
            if not fits[group.name] then
                mismatches[group.name] = "this build of nginx has other structures than headgate "
                    .. "knows, so " .. group.without .. ": upgrade headgate, or install an nginx "
                    .. "that it supports" .. (ok and "" or " (" .. tostring(result) .. ")")
            end
        end
    end
    return mismatches
end

return _M
