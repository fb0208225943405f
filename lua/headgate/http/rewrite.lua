--- Builds the path and query that a rewriting route sends to its peer. The parts of a rewrite are
-- literals and numbers of groups. The first "?" of a literal starts the query; a "?" in a capture
-- is data. A group that took no part is "" (or false).
local buffer = require "string.buffer"

local encode = require("headgate.http.text").encode
local span = require "headgate.ffi.span"

local byte, find, sub, put = string.byte, string.find, string.sub, span.put
local tostring, type = tostring, type

local _M = {}

--- For the regexes of Ingress paths: anchored, case-insensitive, JIT-compiled, cached.
_M.REGEX_OPTIONS = "aijo"
--- The key under which captures hold their regex. No group can have this name.
_M.PATTERN = "(regex)"

local SLASH = byte("/")
-- So many bytes make a short string even if each one is escaped.
local PIECE = math.floor((span.LONG - 1) / 3)

local function add_literal(list, text)
    list[#list] = list[#list] .. text
end

--- Sort the parts into those of the path and of the query. Each list begins and ends with a
-- literal, and has a group between any two.
local function sort_parts(parts)
    local sorted = { path = { "" } }
    for _, part in ipairs(parts) do
        local list = sorted.query or sorted.path
        local mark = type(part) == "string" and find(part, "?", 1, true)
        if type(part) == "number" then
            list[#list + 1], list[#list + 2] = part, ""
        elseif mark and not sorted.query then
            add_literal(list, sub(part, 1, mark - 1))
            sorted.query = { sub(part, mark + 1) }
        else
            add_literal(list, part)
        end
    end
    for i = 1, sorted.query and #sorted.query or 0, 2 do
        sorted.query[i] = encode(sorted.query[i], "[%c ]")
    end
    return sorted
end

local known = setmetatable({}, { __mode = "k" })

local function sorted(parts)
    local lists = known[parts]
    if not lists then
        lists = sort_parts(parts)
        known[parts] = lists
    end
    return lists
end

local path_out, query_out = buffer.new(), buffer.new()

local function put_group(list, i, captures)
    put(path_out, captures and captures[list[i]] or ""):put(list[i + 1])
end

--- The path of a rewrite.
-- @tparam table|nil captures of the route's regex
-- @return text (span.lua) that lasts until the next call: decoded, always starting with "/"
function _M.path(parts, captures)
    local list = sorted(parts).path
    path_out:reset():put("/", list[1])
    if list[2] then -- one group needs no loop, which LuaJIT would compile badly
        put_group(list, 2, captures)
    end
    for i = 4, #list, 2 do
        put_group(list, i, captures)
    end
    local data, length = path_out:ref()
    if length > 1 and data[1] == SLASH then
        return span.of(data + 1, length - 1)
    end
    return span.of(data, length)
end

--- The query of a rewrite.
-- @tparam function escape_argument escapes a capture for use in a query
-- @return text that lasts until the next call, ready to be sent; nil when the rewrite has none
function _M.query(parts, captures, escape_argument)
    local list = sorted(parts).query
    if not list then
        return nil
    end
    query_out:reset():put(list[1])
    for i = 2, #list, 2 do
        local value = captures and captures[list[i]] or ""
        for at = 1, #value, PIECE do
            query_out:put(escape_argument(value:sub(at, at + PIECE - 1)))
        end
        query_out:put(list[i + 1])
    end
    return span.from(query_out)
end

--- Path and query as strings.
function _M.build(parts, captures, escape_argument)
    local query = _M.query(parts, captures, escape_argument)
    return tostring(_M.path(parts, captures)), query and tostring(query)
end

--- Join the query of a rewrite and that of the request, as nginx's rewrite does.
-- @return text, as span.join() gives it
function _M.join_texts(query, args)
    if not args or #args == 0 then
        return query
    end
    if #query == 0 then
        return args
    end
    return span.join(query, "&", args)
end

--- The same as a string.
function _M.join_query(query, args)
    local joined = tostring(_M.join_texts(query, args))
    return joined
end

return _M
