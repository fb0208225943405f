--- Changes the path and query that the peer will get (rewrite.Path). What stays of the path
-- keeps the client's spelling, and holds no dot segment that could lead out of a new prefix.
-- Targets and paths are texts (span.lua).
local buffer = require "string.buffer"

local decode_at = require("headgate.http.text").decode_at
local escape = require("headgate.http.spelling").escape
local span = require "headgate.ffi.span"

local byte, char, find = string.byte, string.char, string.find
local gsub, match, put = string.gsub, string.match, span.put

local _M = {}

local QUESTION_MARK, SLASH = byte("?"), byte("/")
local WHOLE = { to = "", prefix = "" }

-- The bytes that a client may send as they are, but a peer must not get so.
local ESCAPES = {}
for code = 0, 255 do
    ESCAPES[code] = find(char(code), "[%c \\\128-\255]") and escape(char(code)) or false
end

local function unhex(digits)
    return char(tonumber(digits, 16))
end

local function decode(text)
    return (gsub(text, "%%(%x%x)", unhex))
end

local function before(text, mark)
    local at = text:find(mark, 1, true)
    return at and text:sub(1, at - 1) or text
end

local function path_of(target)
    return before(before(target, "?"), "#")
end

_M.decode = decode

--- The path of an encoded target, decoded and with single slashes.
function _M.decoded_path(target)
    return (gsub("/" .. decode(path_of(target)), "//+", "/"))
end

--- The decoded path that nginx is about to send to the peer, whichever filter has set it.
function _M.final_path(r)
    local target = r.explaining and r.get("headgate_target") or ""
    if target == "" then
        target = match(r.get("hg_pool") or "", "/.*")
    end
    return target and _M.decoded_path(target) or (gsub(r.get("uri"), "//+", "/"))
end

--- Has nginx resolved "." or ".." in the path of a request?
-- @param target $request_uri, or its path
-- @param path $uri
function _M.has_dot_segments(target, path)
    if target == path or target:byte(#path + 1) == QUESTION_MARK then
        return false -- nothing has made it shorter
    end
    local raw, at, n, last = path_of(target), 1, 0, 0
    while at <= #raw do
        local c, after = decode_at(raw, at)
        if c ~= SLASH or last ~= SLASH then -- nginx merges slashes
            n = n + 1
            if path:byte(n) ~= c then
                return true
            end
        end
        at, last = after, c
    end
    return n ~= #path
end

--- Skip the first n bytes of the decoded path, and the slashes that follow them.
local function behind(raw, n)
    local at, last = 1, 0
    while at <= #raw do
        local c, after = decode_at(raw, at)
        if n <= 0 and c ~= SLASH then
            break
        end
        if c ~= SLASH or last ~= SLASH then
            n = n - 1
        end
        at, last = after, c
    end
    local kept = raw:sub(at)
    return kept
end

local function put_escaped(out, text)
    local from = 1
    for at = 1, #text do
        local escaped = ESCAPES[text:byte(at)]
        if escaped then
            put(out, text:sub(from, at - 1)):put(escaped)
            from = at + 1
        end
    end
    put(out, text:sub(from))
end

--- Append what follows the first n bytes of a path: nothing, or a text that begins with one slash.
local function put_rest(out, raw, path, n)
    if n >= #path then
        return
    end
    -- Servlet containers read "..;" as "..".
    if path:find(";", 1, true) and path:find("/..;", 1, true) or _M.has_dot_segments(raw, path) then
        out:put((gsub(escape(tostring(path:sub(n + 1))), "/%.%.;", "/..%%3B")))
    else
        put_escaped(out:put("/"), raw == path and raw:sub(n + 2) or behind(raw, n))
    end
end

local out = buffer.new()

--- The new path, encoded, and the query.
-- @tparam table|nil change to, and prefix if the rest is kept; nil only resolves dot segments
-- @tparam string|nil query replaces that of the request
-- @return text that lasts until the next call
function _M.text(r, change, query)
    local get = r.get
    change = change or WHOLE
    out:reset():put(change.to)
    if change.prefix then
        put_rest(out, path_of(get("request_uri", span.of)), r.path, #change.prefix)
    end
    if #out == 0 then
        out:put("/")
    end
    query = query or get("args", span.of)
    if query and #query > 0 then
        put(out:put("?"), query)
    end
    return span.from(out)
end

--- The same as a string.
function _M.of(r, change)
    local target = tostring(_M.text(r, change))
    return target
end

local sent = buffer.new()

--- Have the peer asked for a result of text() or of(). The request must have its pool already.
function _M.send(r, target)
    if find(r.route.pool or "", "grpc", 1, true) then -- grpc_pass takes no target
        -- nginx would not encode the ";" again.
        local path = gsub(decode(match(tostring(target), "^[^?]*")), "/%.%.;", "/..%%3B")
        ngx.req.set_uri(path, false, true)
    elseif r.explaining then
        ngx.var.headgate_target = tostring(target)
    else
        local pool = before(r.get("hg_pool", span.of), "/")
        r.phase.set("hg_pool", put(put(sent:reset(), pool), target))
    end
end

return _M
