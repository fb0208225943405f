--- Limits the temporary file of one buffered response. proxy_max_temp_file_size takes no variable,
-- but nginx copies it from the location's settings right after the header filter. Each worker has
-- its own copy of those settings, so the header filter can write a new value for every response.
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request
local fits = require("headgate.ffi.layout").fits

local cast = ffi.cast

local _M = {}

local REQUEST = ffi.typeof("headgate_request *")
local SETTINGS = ffi.typeof("headgate_upstream_settings *")
local WORDS = ffi.typeof("void **")
local MIB = 1024 * 1024
-- In ngx_http_upstream_t, the pointer to the settings follows the writer, which ends with the
-- connection to the backend, the request's pool and a limit. Its position depends on the build.
local FIRST_WORD, LAST_WORD = 20, 60

local connection_word = FIRST_WORD

local function is_writer(r, words, at)
    return words[at] == r.upstream.peer.connection and words[at + 1] == r.pool
        and words[at + 3] ~= nil
end

local function find_settings(r)
    local words = cast(WORDS, r.upstream)
    if not is_writer(r, words, connection_word) then
        for at = FIRST_WORD, LAST_WORD do
            connection_word = is_writer(r, words, at) and at or connection_word
        end
    end
    return is_writer(r, words, connection_word) and cast(SETTINGS, words[connection_word + 3])
end

--- Do the values have the relations that gateway/nginxconf gives them?
local function as_declared(settings)
    local configured = settings.configured_file_size
    return settings.buffer_size == settings.buffers.size and settings.buffers.count >= 2
        and settings.busy_size >= settings.buffer_size
        and configured > 0 and configured % MIB == 0 and settings.file_size <= configured
end

--- Call this in the header filter of every response of a location that may buffer to disk.
-- @tparam function allow function(most, length) gives the bytes that the file may have. most is
--   the configured size, and length that of the backend's response, or nil if it is unknown
-- @tparam function whole reads a variable of nginx as a number
-- @treturn boolean false if this build of nginx has other structures; the configured size applies
function _M.limit_file(allow, whole)
    local r = cast(REQUEST, get_request())
    if not fits.upstream then
        return false
    elseif r.upstream == nil or r.upstream.peer.connection == nil then
        return true -- the gateway itself responds
    end
    local settings = find_settings(r)
    if not (settings and as_declared(settings)) then
        return false
    end
    local most = tonumber(settings.configured_file_size)
    local length = whole("upstream_http_content_length")
    local fits_in_memory = length and length < settings.buffers.count * settings.buffers.size
    settings.file_size = fits_in_memory and 0 or allow(most, length)
    return true
end

return _M
