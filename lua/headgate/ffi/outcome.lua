--- Reads how a request has ended from nginx's private structures. nginx has no variable that tells
-- a complete response from one that broke off, or a refused connection from a failed TLS handshake.
--
-- The offsets of these fields differ between nginx builds, so we locate each field once, by looking for neighbouring fields with
-- known values. This module only reads. If a field is not found, the functions report nothing unusual, and the request is logged
-- with a less specific reason. A "try" is one attempt to send the request to a backend endpoint.
--
-- fits.upstream is true if our C declarations match the running nginx. In a request, `states` is an array with one entry per try.
--
-- `r` is nginx's ngx_http_request_t, and r.upstream its ngx_http_upstream_t, which we read as an array of pointer-sized words. We look
-- for these fields in it, listed in their order in memory:
--   log     the log of the client's connection; the search for `pipe` starts here
--   pipe    points to the structure through which nginx copies a buffered response
--   writer  sends the request to the endpoint, and so points to that connection
--   buffer  the read buffer, an ngx_buf_t; our declaration calls its field `end` "limit"
--   length  the number of response bytes that are still missing
--   state   points to the current try's entry in r.states; the search for `length` starts here
local bit = require "bit"
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request

local client_has_left = require("headgate.ffi.proxied_requests").client_has_left
local fits = require("headgate.ffi.layout").fits

local C, band, cast, tonumber = ffi.C, bit.band, ffi.cast, tonumber

local _M = {}

pcall(ffi.cdef, [[
/* ngx_chain_writer_ctx_t, preceded by the last field of ngx_output_chain_ctx_t */
typedef struct { void *self, *out, *last; headgate_connection *connection; void *pool; }
    headgate_writer;
/* ngx_event_pipe_t, from its flags on; "before" and "after" skip the fields that we do not read */
typedef struct { int flags; intptr_t before[6], length, after[5]; void *pool; } headgate_pipe;
void headgate_ssl_recv(void) __asm__("ngx_ssl_recv");
]])

local REQUEST = ffi.typeof("headgate_request *")
local BUFFER = ffi.typeof("headgate_buffer *")
local WRITER = ffi.typeof("headgate_writer *")
local PIPE = ffi.typeof("headgate_pipe *")
local POINTERS = ffi.typeof("void **")
local NUMBERS = ffi.typeof("intptr_t *")

-- All offsets are in pointer-sized words. We search these ranges of ngx_http_upstream_t for its log, writer and state fields.
local FIRST_LOG, LAST_LOG = 16, 17
local FIRST_WRITER, LAST_WRITER = 24, 64
local FIRST_STATE, LAST_STATE = 80, 170
-- The distance from the `length` field to the `state` field. It is one word more since nginx 1.29.
local LENGTH_BEFORE_STATE = 16
local BUFFER_WORDS = 10 -- the size of ngx_buf_t
-- The offset of the flags in ngx_event_pipe_t, which depends on whether nginx is built with thread support.
local PIPE_FLAGS_WITH_THREADS, PIPE_FLAGS_WITHOUT_THREADS = 16, 13
local TIMED_OUT = C.HEADGATE_TIMED_OUT
local PIPE_DONE, PIPE_EOF = 0x10, 0x40 -- nginx's flags upstream_done and upstream_eof
local SMALLEST_POINTER = 0x10000 -- a smaller value cannot be an address
-- The length of a response that ends when the endpoint closes the connection.
local UNTIL_CLOSED = -1

local has_tls, ssl_recv = pcall(function() return cast("void *", C.headgate_ssl_recv) end) -- fails in an nginx without TLS

-- The cached offsets. Each is nil until it has been found.
local length_word, writer_word, pipe_word

--- @return the current request, if nginx has tried to send it to an endpoint
local function proxied_request()
    local r = cast(REQUEST, get_request())
    if not fits.upstream or r.upstream == nil then
        return false
    end
    if r.states == nil or r.states.count == 0 then
        return false
    end
    return r
end

-- Report whether the memory looks like an in-memory ngx_buf_t: its four pointers are in order, and its file position is 0.
local function is_read_buffer(buffer)
    local is_ordered = buffer.start <= buffer.pos and buffer.pos <= buffer.last and buffer.last <= buffer.limit
    return buffer.start ~= nil and is_ordered and buffer.file[0] == 0
end

--- Locate the count of the bytes that the endpoint has yet to send. It follows the read buffer.
local function find_length(r)
    local words = cast(POINTERS, r.upstream)
    -- First find the `state` field, which points to the last entry of r.states. Then test both possible distances back from there.
    local state = r.states.first + (r.states.count - 1) * r.states.size
    for word = FIRST_STATE, LAST_STATE do
        if words[word] == state then
            for candidate = word - LENGTH_BEFORE_STATE - 1, word - LENGTH_BEFORE_STATE do
                if is_read_buffer(cast(BUFFER, words + candidate - BUFFER_WORDS)) then
                    length_word = candidate
                end
            end
            break
        end
    end
    return length_word
end

--- Locate the chain writer, which keeps pointing to the connection of the last try even after nginx has closed it.
local function find_writer(r)
    local words = cast(POINTERS, r.upstream)
    for word = FIRST_WRITER, LAST_WRITER do
        -- The word just before the writer points to the writer, and the writer uses the request's pool.
        if words[word] == words + word + 1 and cast(WRITER, words + word).pool == r.pool then
            writer_word = word
            break
        end
    end
    return writer_word
end

--- Locate the "pipe", which is the structure through which nginx copies a buffered response. It is the first pointer after the log field.
local function find_pipe(r)
    local words = cast(POINTERS, r.upstream)
    -- The log field is at one of two offsets. The words between it and the pipe hold no pointers.
    local log = words[FIRST_LOG] == r.connection.log and FIRST_LOG or LAST_LOG
    for word = log + 1, FIRST_WRITER do
        if cast(NUMBERS, words)[word] >= SMALLEST_POINTER then
            -- The second word of a real pipe is the client's connection.
            pipe_word = cast(POINTERS, words[word])[1] == r.connection and word or nil
            break
        end
    end
    return pipe_word
end

local function writer_of(r)
    local word = writer_word or find_writer(r)
    local writer = word and cast(WRITER, cast(POINTERS, r.upstream) + word)
    return writer
end

--- Connections live in a fixed table, so a closed one keeps its flags until its slot is reused.
-- @return the closed connection of the last try; nil if there is none, or if it has been reused
local function closed_connection(r)
    local writer = writer_of(r)
    local connection = writer and writer.connection
    -- A closed connection has the descriptor -1. Its slot has not been reused if it still points to this client's log.
    if connection ~= nil and connection.fd == -1 and connection.log == r.connection.log then
        return connection
    end
    return nil
end

local function timed_out(connection)
    return band(connection.read.flags, TIMED_OUT) ~= 0
        or band(connection.write.flags, TIMED_OUT) ~= 0
end

--- Has the connection to the endpoint ended because of a timeout?
function _M.endpoint_timed_out()
    local r = proxied_request()
    local connection = r and closed_connection(r)
    return connection and timed_out(connection) or false
end

--- @treturn boolean|nil whether a buffered response is incomplete; nil if it was not buffered
local function pipe_is_incomplete(r)
    local word = pipe_word or find_pipe(r)
    local words = word and cast(POINTERS, cast(POINTERS, r.upstream)[word])
    if words == nil or words[1] ~= r.connection then
        return nil
    end
    -- Try both offsets. At the right one, the pipe's pool is the request's pool.
    local pipe = cast(PIPE, words + PIPE_FLAGS_WITH_THREADS)
    if pipe.pool ~= r.pool then
        pipe = cast(PIPE, words + PIPE_FLAGS_WITHOUT_THREADS)
    end
    if pipe.pool ~= r.pool then
        return false -- neither offset is right
    end
    if band(pipe.flags, PIPE_DONE) ~= 0 or pipe.length == 0 then
        return false -- all bytes have arrived
    end
    local ended_by_normal_close = pipe.length == UNTIL_CLOSED and band(pipe.flags, PIPE_EOF) ~= 0
    return not ended_by_normal_close
end

--- The quick test that every request runs. If it returns false, is_incomplete() has to decide.
function _M.is_surely_complete()
    if not length_word then
        return false
    end
    local r = cast(REQUEST, get_request())
    local upstream = cast(NUMBERS, r.upstream)
    if upstream == nil then
        return true -- no endpoint was involved
    end
    local missing_bytes = upstream[length_word]
    return missing_bytes == 0 and band(r.connection.write.flags, TIMED_OUT) == 0
end

--- Has the response ended early?
function _M.is_incomplete()
    local r = proxied_request()
    local word = r and (length_word or find_length(r))
    if not word then
        return false
    elseif band(r.connection.write.flags, TIMED_OUT) ~= 0 then
        return true
    end
    local missing_bytes = tonumber(cast(NUMBERS, r.upstream)[word])
    if missing_bytes == 0 then
        return false
    end
    -- For a buffered response, the pipe has the up-to-date count. An unbuffered response is incomplete if it has a known
    -- length, or if it has ended with a timeout instead of a close.
    local incomplete = pipe_is_incomplete(r)
    if incomplete == nil then
        incomplete = missing_bytes ~= UNTIL_CLOSED or _M.endpoint_timed_out()
    end
    return incomplete
end

--- Did connect() fail at once, as it does when this host has no route to the endpoint?
function _M.never_connected()
    local r = proxied_request()
    local writer = r and writer_of(r)
    if not writer then
        return false
    end
    return writer.connection == nil
end

--- Report whether a try that sent nothing reached the TLS handshake. If the handshake fails, nginx sets the eof flag.
-- If it succeeds and nginx then rejects the certificate, the connection's read function is already ngx_ssl_recv.
function _M.began_tls()
    local r = proxied_request()
    local connection = r and closed_connection(r)
    if not connection then
        return false
    end
    if band(connection.read.flags, C.HEADGATE_EOF) ~= 0 then
        return true
    end
    return has_tls and connection.io.recv == ssl_recv
end

--- Have the response headers filled the whole read buffer?
function _M.response_buffer_is_full()
    local r = proxied_request()
    local word = r and (length_word or find_length(r))
    if not word then
        return false
    end
    local buffer = cast(BUFFER, cast(POINTERS, r.upstream) + word - BUFFER_WORDS)
    return buffer.start ~= nil and buffer.last == buffer.limit
end

--- Have the request headers filled the last buffer that nginx allows them? Only for HTTP/1.
function _M.request_buffer_is_full()
    if not fits.upstream then
        return false
    end
    local buffer = cast(REQUEST, get_request()).header_in
    return buffer ~= nil and buffer.start ~= nil and buffer.pos == buffer.limit
end

--- Has the client been silent, or not been reading, for too long?
function _M.client_timed_out()
    return fits.upstream and timed_out(cast(REQUEST, get_request()).connection)
end

--- Has the client closed its connection, or reset its stream?
function _M.client_has_left()
    return fits.upstream and client_has_left(cast(REQUEST, get_request()).connection)
end

return _M
