--- Has nginx read a connection once more from its beginning, as HTTP/2. This does what
-- ngx_event_accept does, and knows the structures of nginx 1.20 to 1.24.
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request
require "headgate.variable" -- declares ngx_http_get_variable

local C = ffi.C

local _M = {}

-- Each structure but the log has more fields.
ffi.cdef [[
typedef struct { void *words[10]; } h2c_log;
typedef struct { void *last, *end, *next, *failed, *max, *current, *chain, *large, *cleanup, *log; }
    h2c_pool;
typedef struct { void *data; unsigned flags; int available; void *handler, *index, *log; }
    h2c_event;
typedef struct { unsigned char *pos, *last; int64_t file[2]; unsigned char *start; } h2c_buffer;
typedef struct {
    void *data;
    h2c_event *read, *write;
    int fd;
    struct { void *recv, *send, *recv_chain, *send_chain, *listening; } io;
    int64_t sent;
    h2c_log *log;
    h2c_pool *pool;
    int type;
    void *sockaddr;
    unsigned socklen;
    size_t address_length;
    void *address, *proxy_protocol, *ssl, *udp, *local_sockaddr;
    unsigned local_socklen;
    h2c_buffer *buffer;
    void *queue[2];
    uintptr_t number, start_time, requests;
} h2c_connection;
typedef struct { uint32_t signature; h2c_connection *connection; } h2c_request;
typedef struct {
    void *conf, *pool;
    h2c_log *log, new_log[1];
    void *log_use_stderr, *files, *free_connections;
    uintptr_t free_connection_n;
} h2c_cycle;
typedef struct {
    void *of_events[4];
    intptr_t (*add_conn)(h2c_connection *c);
    intptr_t (*del_conn)(h2c_connection *c, uintptr_t flags);
} h2c_actions;

extern h2c_cycle *h2c_this_cycle __asm__("ngx_cycle");
extern h2c_actions h2c_events __asm__("ngx_event_actions");
extern void *h2c_active __asm__("ngx_stat_active");
extern void *h2c_counter __asm__("ngx_temp_number");
uintptr_t h2c_count(uintptr_t collision) __asm__("ngx_next_temp_number");
h2c_connection *h2c_get_connection(int fd, void *log) __asm__("ngx_get_connection");
h2c_pool *h2c_create_pool(size_t size, void *log) __asm__("ngx_create_pool");
void h2c_destroy_pool(void *pool) __asm__("ngx_destroy_pool");
void *h2c_allocate(void *pool, size_t size) __asm__("ngx_palloc");
intptr_t h2c_no_delay(h2c_connection *c) __asm__("ngx_tcp_nodelay");
void h2c_init_connection(h2c_connection *c) __asm__("ngx_http_init_connection");
void h2c_begin(h2c_event *read) __asm__("ngx_http_v2_init");

int h2c_socketpair(int domain, int type, int protocol, int *fds) __asm__("socketpair");
ssize_t h2c_write(int fd, const void *bytes, size_t length) __asm__("write");
ssize_t h2c_read(int fd, void *bytes, size_t length) __asm__("read");
int h2c_dup2(int from, int to) __asm__("dup2");
int h2c_close(int fd) __asm__("close");
]]

-- Of Linux on amd64 and arm64.
local AF_UNIX, SOCK_STREAM, SOCK_NONBLOCK, EAGAIN = 1, 1, 0x800, 11
-- All that accept() copies fits in, so it cannot fail there.
local POOL_BYTES = 1024
local PLENTY = 2 ^ 30

local supported, BEGIN = pcall(function() return ffi.cast("void *", C.h2c_begin) end)
local counts = pcall(function() return C.h2c_active end) -- only with stub_status

local function as_declared(c)
    local cycle = C.h2c_this_cycle
    return c.requests == 1 and c.type == SOCK_STREAM and c.ssl == nil and c.udp == nil
        and c.local_socklen == c.socklen and c.pool.log == c.log and c.read.log == c.log
        and cycle.log == cycle.new_log and cycle.files == nil
end

--- All that nginx has read, from the request line on.
local function consumed(c)
    local name = ffi.new("headgate_name", #"request", "request")
    local line = C.ngx_http_get_variable(get_request(), name,
        C.ngx_hash_key(name.text, name.length)).data
    if line >= c.buffer.start and line < c.buffer.last then
        return ffi.string(line, c.buffer.last - line)
    end
end

--- When few are free, nginx would close idle ones here. That may run Lua, which a call by FFI must
-- not do; the next accept does it.
local function free_connection(fd, log)
    local cycle = C.h2c_this_cycle
    cycle.free_connection_n = cycle.free_connection_n + PLENTY
    local c = C.h2c_get_connection(fd, log)
    cycle.free_connection_n = cycle.free_connection_n - PLENTY
    return c
end

--- Lua has no atomic addition, so this borrows the one for the names of temporary files.
local function count_as_active()
    local own = C.h2c_counter
    C.h2c_counter = C.h2c_active
    C.h2c_count(0)
    C.h2c_counter = own
end

--- Make a connection with the addresses of another. It owns fd, and is not yet ready to write.
local function accept(old, fd)
    local pool = C.h2c_create_pool(POOL_BYTES, old.log)
    if pool == nil then
        return nil
    end
    local c = free_connection(old.fd, old.log)
    if c == nil then
        C.h2c_destroy_pool(pool)
        return nil
    end
    local function copy(from, size)
        local to = C.h2c_allocate(pool, size)
        ffi.copy(to, from, size)
        return to
    end
    local log = copy(old.log, ffi.sizeof("h2c_log"))
    c.pool, c.log, pool.log, c.read.log, c.write.log = pool, log, log, log, log
    c.io, c.type, c.number, c.start_time = old.io, old.type, old.number, old.start_time
    c.sockaddr, c.socklen = copy(old.sockaddr, old.socklen), old.socklen
    c.local_sockaddr, c.local_socklen = copy(old.local_sockaddr, old.socklen), old.socklen
    c.address, c.address_length = copy(old.address, old.address_length), old.address_length
    C.h2c_no_delay(c) -- on the client's socket; nginx remembers it
    c.fd = fd
    if counts then
        count_as_active()
    end
    C.h2c_init_connection(c)
    c.read.handler = BEGIN
    return c
end

local one_byte = ffi.new("char[1]")

--- nginx writes nothing into the pair, so all that can be read is that it has closed its end.
local function still_open(far)
    return C.h2c_read(far, one_byte, 1) < 0 and ffi.errno() == EAGAIN
end

--- Restart the connection of the request at hand. The caller must end that without an answer.
-- @tparam string before is read first
-- @tparam function sleep ngx.sleep
-- @treturn string|nil what went wrong
function _M.restart(before, sleep)
    local old = ffi.cast("h2c_request *", get_request()).connection
    if not supported or not as_declared(old) then
        return "this build of nginx is not supported; install nginx 1.25.1 or newer"
    end
    local bytes, pair = consumed(old), ffi.new("int[2]")
    if not bytes then
        return nil -- it came behind a buffer of empty lines
    elseif C.h2c_socketpair(AF_UNIX, SOCK_STREAM + SOCK_NONBLOCK, 0, pair) ~= 0 then
        return "too many open files"
    end
    local near, far = pair[0], pair[1]
    bytes = before .. bytes
    local new = C.h2c_write(far, bytes, #bytes) == #bytes and accept(old, near)
    if not new then
        C.h2c_close(near)
        C.h2c_close(far)
        return "the worker has no room for another connection"
    end
    while still_open(far) do
        if new.read.handler ~= BEGIN then -- it has read the bytes
            C.h2c_events.del_conn(old, 0)
            C.h2c_events.del_conn(new, 0)
            C.h2c_dup2(old.fd, near)
            C.h2c_dup2(far, old.fd) -- however nginx closes that, the client does not notice
            C.h2c_events.add_conn(new)
            break
        end
        sleep(0.001)
    end
    C.h2c_close(far)
end

return _M
