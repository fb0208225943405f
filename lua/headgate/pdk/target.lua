--- Changes the path and query that the peer will get (rewrite.Path). What stays of the path
-- keeps the client's spelling, and holds no dot segment that could lead out of a new prefix.
local escape = require("headgate.http.spelling").escape

local byte, char, find, gsub = string.byte, string.char, string.find, string.gsub
local match, sub = string.match, string.sub

local _M = {}

local QUESTION_MARK = byte("?")
local WHOLE = { to = "", prefix = "" }

local function unhex(digits)
    return char(tonumber(digits, 16))
end

local function decode(text)
    return (gsub(text, "%%(%x%x)", unhex))
end

--- Has nginx resolved "." or ".." in the path of a request?
-- @tparam string target $request_uri, or its path
-- @tparam string path $uri
function _M.has_dot_segments(target, path)
    if target == path or byte(target, #path + 1) == QUESTION_MARK then
        return false -- nothing has made it shorter
    end
    return gsub(decode(match(target, "^[^?#]*")), "//+", "/") ~= path
end

--- Skip the first n bytes of the decoded path, and the slashes that follow them.
local function behind(raw, n)
    local at, last = 1, nil
    while true do
        local c, width = sub(raw, at, at), 1
        if c == "%" then
            c, width = unhex(sub(raw, at + 1, at + 2)), 3
        end
        if n <= 0 and c ~= "/" then
            return sub(raw, at)
        end
        if c ~= "/" or last ~= "/" then -- nginx merges slashes
            n = n - 1
        end
        at, last = at + width, c
    end
end

--- What follows the first n bytes of a path: "", or a text that begins with one slash.
local function rest(raw, path, n)
    if n >= #path then
        return ""
    end
    -- Servlet containers read "..;" as "..".
    if find(path, "/..;", 1, true) or _M.has_dot_segments(raw, path) then
        return (gsub(escape(sub(path, n + 1)), "/%.%.;", "/..%%3B"))
    end
    local kept = raw == path and sub(raw, n + 2) or behind(raw, n)
    return "/" .. gsub(kept, "[%c \\\128-\255]", escape)
end

--- @tparam table change to, and prefix if the rest is kept
-- @tparam string target $request_uri
-- @tparam string path $uri
-- @treturn string the new path, encoded
function _M.path(change, target, path)
    local to = change.to
    if change.prefix then
        to = to .. rest(match(target, "^[^?#]*"), path, #change.prefix)
    end
    return to == "" and "/" or to
end

--- @tparam table|nil change nil only resolves dot segments
-- @treturn string path and query
function _M.of(r, change)
    local get = r.get
    local path, query = _M.path(change or WHOLE, get("request_uri"), r.path), get("args") or ""
    return query == "" and path or path .. "?" .. query
end

--- Have the peer asked for a result of of(). The request must have its pool already.
function _M.send(r, target)
    local ngx = r.phase.ngx
    if find(r.route.pool or "", "grpc", 1, true) then -- grpc_pass takes no target
        -- nginx would not encode the ";" again.
        local path = gsub(decode(match(target, "^[^?]*")), "/%.%.;", "/..%%3B")
        ngx.req.set_uri(path, false, true)
    elseif r.explaining then
        ngx.var.headgate_target = target
    else
        ngx.var.hg_pool = match(r.get("hg_pool"), "^[^/]*") .. target
    end
end

return _M
