--- Builds the path and query that a route with a rewrite sends to its backend.
--
-- A rewrite is a list of parts, which are literals and numbers of regex groups: "/api/$1?v=2" is { "/api/", 1, "?v=2" }. The first "?"
-- in a literal starts the query, but a "?" in a captured group is data. A group that did not match is "" or false.
-- A "text" is a Lua string or a span (span.lua), which points to long text without copying it.
local buffer = require "string.buffer"

local encode = require("headgate.http.text").encode
local span = require "headgate.ffi.span"

local byte, find, sub, put = string.byte, string.find, string.sub, span.put
local tostring, type = tostring, type

local _M = {}

--- For the regexes of Ingress paths: anchored, case-insensitive, JIT-compiled, cached.
_M.REGEX_OPTIONS = "aijo"
--- The router stores the matching regex as captures[PATTERN], so that it can be run again. No named group can collide with this key.
_M.PATTERN = "(regex)"

local SLASH = byte("/")
-- Captures are escaped in pieces of this size. Even if every byte becomes the three bytes %XX, the result stays below span.LONG, the
-- length from which Lua strings are avoided because they are expensive to create.
local PIECE_BYTES = math.floor((span.LONG - 1) / 3)

local function add_literal(list, text)
    list[#list] = list[#list] .. text
end

--- Split the parts into a list for the path and a list for the query. In each list, literals and group numbers alternate,
-- and the first and last entries are literals. For example, { "/api/", 1, "?v=2" } gives { path = { "/api/", 1, "" }, query = { "v=2" } }.
local function split_parts(parts)
    local lists = { path = { "" } }
    for _, part in ipairs(parts) do
        local list = lists.query or lists.path
        local question_mark = type(part) == "string" and find(part, "?", 1, true)
        if type(part) == "number" then
            list[#list + 1] = part
            list[#list + 1] = "" -- the literal that follows the group
        elseif question_mark and not lists.query then
            add_literal(list, sub(part, 1, question_mark - 1))
            lists.query = { sub(part, question_mark + 1) }
        else
            add_literal(list, part)
        end
    end
    -- Percent-encode control characters and spaces in the query's literals, which are the odd entries.
    if lists.query then
        for i = 1, #lists.query, 2 do
            lists.query[i] = encode(lists.query[i], "[%c ]")
        end
    end
    return lists
end

local split_cache = setmetatable({}, { __mode = "k" })

local function cached_split(parts)
    local lists = split_cache[parts]
    if not lists then
        lists = split_parts(parts)
        split_cache[parts] = lists
    end
    return lists
end

-- The results are built in these buffers, which every call reuses.
local path_out, query_out = buffer.new(), buffer.new()

-- Append the captured group whose number is list[i], and the literal after it.
local function put_group(list, i, captures)
    local group = captures and captures[list[i]] or ""
    put(path_out, group):put(list[i + 1]) -- span.put appends a string or a span, and returns the buffer
end

--- The path of a rewrite.
-- @tparam table|nil captures the groups that the route's regex has captured
-- @return the decoded path, which always starts with "/", as a text that is valid until the next call
function _M.path(parts, captures)
    local list = cached_split(parts).path
    path_out:reset():put("/", list[1])
    -- The first group is handled outside the loop. A rewrite with one group then runs no loop, which LuaJIT would compile badly.
    if list[2] then
        put_group(list, 2, captures)
    end
    for i = 4, #list, 2 do
        put_group(list, i, captures)
    end
    local data, length = path_out:ref()
    -- If the rewrite has its own leading slash (data is 0-based), skip the slash that we put in front.
    if length > 1 and data[1] == SLASH then
        return span.of(data + 1, length - 1)
    end
    return span.of(data, length)
end

--- The query of a rewrite.
-- @tparam function escape_argument escapes a capture for use in a query
-- @return the escaped query, as a text that is valid until the next call; nil if the rewrite has no query
function _M.query(parts, captures, escape_argument)
    local list = cached_split(parts).query
    if not list then
        return nil
    end
    query_out:reset():put(list[1])
    for i = 2, #list, 2 do
        local value = captures and captures[list[i]] or ""
        for at = 1, #value, PIECE_BYTES do
            query_out:put(escape_argument(value:sub(at, at + PIECE_BYTES - 1)))
        end
        query_out:put(list[i + 1])
    end
    return span.from_buffer(query_out)
end

--- Return the rewritten path and query as Lua strings.
function _M.build(parts, captures, escape_argument)
    local query = _M.query(parts, captures, escape_argument)
    return tostring(_M.path(parts, captures)), query and tostring(query)
end

--- Append the request's query (args) to the rewrite's query, as nginx's rewrite directive does.
-- @return a text that is valid until the next call of span.join()
function _M.join_texts(query, args)
    if not args or #args == 0 then
        return query
    end
    if #query == 0 then
        return args
    end
    return span.join(query, "&", args)
end

--- Like join_texts, but returns a Lua string.
function _M.join_query(query, args)
    local joined = tostring(_M.join_texts(query, args)) -- the variable avoids a tail call, which hinders the JIT compiler
    return joined
end

return _M
