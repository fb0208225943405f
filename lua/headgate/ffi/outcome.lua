--- Reads how a request has ended from nginx's private structures. nginx has no variable that tells
-- a complete response from one that broke off, or a refused connection from a failed TLS handshake.
--
-- The offsets of these fields differ between nginx builds, so we locate each field once, by looking for neighbouring fields with
-- known values. This module only reads. If a field is not found, the functions report nothing unusual, and the request is logged
-- with a less specific reason. A "try" is one attempt to send the request to a backend endpoint.
--
-- The fields are in r.upstream, nginx's ngx_http_upstream_t, which we read as an array of pointer-sized words. All offsets in this file are
-- indexes into such arrays. These fields matter here, in the order in which the struct has them:
--   log     points to the log of the client's connection
--   pipe    copies a buffered response to the client
--   writer  sends the request to the endpoint
--   buffer  holds what was read from the endpoint
--   length  counts the response bytes that are still to come; it directly follows `buffer`
--   state   points to the record of the last try
local bit = require "bit"
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request

local client_has_left = require("headgate.ffi.proxied_requests").client_has_left
local fits = require("headgate.ffi.layout").fits

local C, band, cast, tonumber = ffi.C, bit.band, ffi.cast, tonumber

local _M = {}

pcall(ffi.cdef, [[
/* nginx's chain writer (ngx_chain_writer_ctx_t), which begins at "out". The word before it always points to it. */
typedef struct { void *pointer_to_writer, *out, *last; headgate_connection *connection; void *pool; }
    headgate_writer;
/* ngx_event_pipe_t, from its flags on; "before" and "after" skip the fields that we do not read */
typedef struct { int flags; intptr_t before[6], length, after[5]; void *pool; } headgate_pipe;
void headgate_ssl_write(void) __asm__("ngx_ssl_write");
]])

local REQUEST = ffi.typeof("headgate_request *")
local BUFFER = ffi.typeof("headgate_buffer *")
local WRITER = ffi.typeof("headgate_writer *")
local PIPE = ffi.typeof("headgate_pipe *")
local POINTERS = ffi.typeof("void **")
local NUMBERS = ffi.typeof("intptr_t *")

-- The lowest and highest offsets that the fields log, writer and state can have.
local MIN_LOG_OFFSET, MAX_LOG_OFFSET = 16, 17
local MIN_WRITER_OFFSET, MAX_WRITER_OFFSET = 24, 64
local MIN_STATE_OFFSET, MAX_STATE_OFFSET = 80, 170
-- The distance from the field `length` to the field `state`: 16 words before nginx 1.29, and 17 since.
local MIN_LENGTH_TO_STATE, MAX_LENGTH_TO_STATE = 16, 17
local BUFFER_WORDS = 10 -- the size of ngx_buf_t
-- The offset of the flags in ngx_event_pipe_t, which depends on whether nginx is built with thread support.
local PIPE_FLAGS_OFFSET_WITH_THREADS, PIPE_FLAGS_OFFSET_WITHOUT_THREADS = 16, 13
local TIMED_OUT = C.HEADGATE_TIMED_OUT
-- nginx's flags upstream_done and upstream_eof. nginx 1.31.8 has removed a flag before them.
local PIPE_DONE = ngx.config.nginx_version >= 1031008 and 0x08 or 0x10
local PIPE_EOF = PIPE_DONE * 4
local SMALLEST_POINTER = 0x10000 -- a smaller value cannot be an address
-- The length of a response that ends when the endpoint closes the connection.
local UNTIL_CLOSED = -1

-- The address of the function with which nginx writes to a TLS connection. The lookup fails in an nginx that is built without TLS.
local nginx_has_tls, ssl_write = pcall(function() return cast("void *", C.headgate_ssl_write) end)

local length_offset, writer_offset, pipe_offset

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

-- Report whether `buffer` points to a plausible ngx_buf_t whose data is in memory. Such a buffer's storage goes from `start` to `limit`,
-- and its unread data goes from `pos` to `last`. Its position in a file, file[0], is 0.
local function is_read_buffer(buffer)
    local is_ordered = buffer.start <= buffer.pos and buffer.pos <= buffer.last and buffer.last <= buffer.limit
    return buffer.start ~= nil and is_ordered and buffer.file[0] == 0
end

--- Locate the field `length`, which counts the response bytes that the endpoint has yet to send. A plain number cannot be recognized, so we
-- first find the field `state`, which points to the entry of the last try. `length` is either 16 or 17 words before `state`. The right
-- candidate is the one that directly follows a valid read buffer.
local function find_length_offset(r)
    local words = cast(POINTERS, r.upstream)
    local last_try = r.states.first + (r.states.count - 1) * r.states.size
    for state_offset = MIN_STATE_OFFSET, MAX_STATE_OFFSET do
        if words[state_offset] == last_try then
            for candidate = state_offset - MAX_LENGTH_TO_STATE, state_offset - MIN_LENGTH_TO_STATE do
                if is_read_buffer(cast(BUFFER, words + candidate - BUFFER_WORDS)) then
                    length_offset = candidate
                end
            end
            break
        end
    end
    return length_offset
end

--- Locate the field `writer`, which keeps pointing to the connection of the last try even after nginx has closed that connection.
-- The writer is easy to recognize by the word before it, which always points to the writer. Our type WRITER includes that word as its
-- first field, so the result is the offset of that word.
local function find_writer_offset(r)
    local words = cast(POINTERS, r.upstream)
    for offset = MIN_WRITER_OFFSET, MAX_WRITER_OFFSET do
        -- Look for a word that points to the next word. To rule out a coincidence, the writer must also use the request's memory pool.
        local points_to_next_word = words[offset] == words + offset + 1
        if points_to_next_word and cast(WRITER, words + offset).pool == r.pool then
            writer_offset = offset
            break
        end
    end
    return writer_offset
end

local function find_pipe_offset(r)
    local words = cast(POINTERS, r.upstream)
    -- `log` is at one of two offsets. At the right one, it points to the log of the client's connection.
    local log_offset = words[MIN_LOG_OFFSET] == r.connection.log and MIN_LOG_OFFSET or MAX_LOG_OFFSET
    for offset = log_offset + 1, MIN_WRITER_OFFSET do -- the pipe comes before the writer
        if cast(NUMBERS, words)[offset] >= SMALLEST_POINTER then
            local pipe_words = cast(POINTERS, words[offset])
            if pipe_words[1] == r.connection then -- the second word of a real pipe is the client's connection
                pipe_offset = offset
            end
            break
        end
    end
    return pipe_offset
end

local function writer_of(r)
    local offset = writer_offset or find_writer_offset(r)
    local writer = offset and cast(WRITER, cast(POINTERS, r.upstream) + offset)
    return writer
end

--- Return the closed connection of the last try. Reading it is safe, because nginx keeps its connections in a fixed array. A closed
-- connection keeps its flags there until its slot is reused.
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

function _M.endpoint_timed_out()
    local r = proxied_request()
    local connection = r and closed_connection(r)
    return connection and timed_out(connection) or false
end

--- @treturn boolean|nil whether a buffered response is incomplete; nil if it was not buffered
local function pipe_is_incomplete(r)
    local offset = pipe_offset or find_pipe_offset(r)
    if not offset then
        return nil
    end
    local words = cast(POINTERS, r.upstream)
    local pipe_words = cast(POINTERS, words[offset])
    -- nginx stores the client's connection in the pipe's second word only when it uses the pipe.
    if pipe_words == nil or pipe_words[1] ~= r.connection then
        return nil
    end
    -- Try both offsets of the flags. At the right one, the pipe's pool is the request's pool.
    local pipe = cast(PIPE, pipe_words + PIPE_FLAGS_OFFSET_WITH_THREADS)
    if pipe.pool ~= r.pool then
        pipe = cast(PIPE, pipe_words + PIPE_FLAGS_OFFSET_WITHOUT_THREADS)
    end
    if pipe.pool ~= r.pool then
        return false
    end
    if band(pipe.flags, PIPE_DONE) ~= 0 or pipe.length == 0 then
        return false
    end
    local ended_by_normal_close = pipe.length == UNTIL_CLOSED and band(pipe.flags, PIPE_EOF) ~= 0
    return not ended_by_normal_close
end

--- Report whether the response is certainly complete. This quick test runs for every request. False only means "not sure", and the
-- caller then asks the slower is_incomplete(). That call also finds length_offset, which this test needs.
function _M.is_surely_complete()
    if not length_offset then
        return false
    end
    local r = cast(REQUEST, get_request())
    local upstream = cast(NUMBERS, r.upstream)
    if upstream == nil then
        return true -- no endpoint was involved
    end
    local missing_bytes = upstream[length_offset]
    return missing_bytes == 0 and band(r.connection.write.flags, TIMED_OUT) == 0
end

function _M.is_incomplete()
    local r = proxied_request()
    local offset = r and (length_offset or find_length_offset(r))
    if not offset then
        return false
    end
    if band(r.connection.write.flags, TIMED_OUT) ~= 0 then
        return true -- the client stopped reading, and nginx gave up sending
    end
    local missing_bytes = tonumber(cast(NUMBERS, r.upstream)[offset])
    if missing_bytes == 0 then
        return false
    end
    -- For a buffered response, missing_bytes is out of date, because nginx counts down in the pipe instead.
    local buffered_is_incomplete = pipe_is_incomplete(r)
    if buffered_is_incomplete ~= nil then
        return buffered_is_incomplete
    end
    -- The response is unbuffered. If its length is known, bytes are really missing. If not, only a timeout shows that it broke off.
    local has_known_length = missing_bytes ~= UNTIL_CLOSED
    return has_known_length or _M.endpoint_timed_out()
end

--- Did connect() fail at once, as it does when this host has no route to the endpoint?
function _M.never_connected()
    local r = proxied_request()
    local writer = r and writer_of(r)
    if not writer then
        return false
    end
    return writer.connection == nil -- nginx sets this pointer only once connect() has started
end

--- Report whether the last try got as far as the TLS handshake. The result is meaningful only if that try failed before it sent
-- the request.
function _M.began_tls()
    local r = proxied_request()
    local connection = r and closed_connection(r)
    if not connection then
        return false
    end
    if band(connection.read.flags, C.HEADGATE_EOF) ~= 0 then
        return true -- nginx sets this flag when the handshake fails
    end
    -- The handshake may also have succeeded, after which nginx rejected the certificate. By then, nginx has switched the connection
    -- to its functions for TLS. It resets the read function when it closes the connection, but not the write function.
    return nginx_has_tls and connection.io.send == ssl_write
end

function _M.response_buffer_is_full()
    local r = proxied_request()
    local offset = r and (length_offset or find_length_offset(r))
    if not offset then
        return false
    end
    local buffer = cast(BUFFER, cast(POINTERS, r.upstream) + offset - BUFFER_WORDS) -- it comes directly before the field `length`
    return buffer.start ~= nil and buffer.last == buffer.limit
end

--- Have the client's request headers filled the last buffer that nginx allows for them? This is meaningful only for HTTP/1.
function _M.request_buffer_is_full()
    if not fits.upstream then
        return false
    end
    local buffer = cast(REQUEST, get_request()).header_in
    return buffer ~= nil and buffer.start ~= nil and buffer.pos == buffer.limit
end

function _M.client_timed_out()
    return fits.upstream and timed_out(cast(REQUEST, get_request()).connection)
end

function _M.client_has_left()
    return fits.upstream and client_has_left(cast(REQUEST, get_request()).connection)
end

return _M
