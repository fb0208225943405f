--- Applies the annotation rewrite-target to the current request. It is no filter, so a route with a
-- rewrite needs no further Lua phase.
local rewrite = require "headgate.http.rewrite"
local span = require "headgate.ffi.span"
local spelling = require "headgate.http.spelling"

local find = string.find
local in_place = span.of
local store = span.store

local _M = {}

--- @tparam table o
--   ngx      nginx's table
--   get      reads a variable (ffi/variable.lua)
--   re_find  runs the regular expression of the route
--   sent     for explain: function(target) gets the targets that nginx does not write itself
-- @treturn function function(route, captures, path)
function _M.new(o)
    local ngx = o.ngx
    local get = o.get

    local function set_uri(path)
        ngx.req.set_uri(path, false, true)
    end

    --- Rewrite the path. nginx encodes the new path itself. Where that would lose the client's
    -- encoding, this returns the target for HTTP/1 peers, which is appended to the name of the
    -- pool.
    -- @treturn string|nil
    return function(route, captures, path)
        local query = rewrite.query(route.rewrite, captures, ngx.escape_uri)
        if query then
            query = rewrite.join_texts(query, get("args", in_place))
            store(query, ngx.req.set_uri_args, get, "args")
        end
        store(rewrite.path(route.rewrite, captures), set_uri, get, "uri")
        local pool = route.pool
        if pool and not find(pool, "https", 1, true) then
            return nil
        end
        local target = get("request_uri", in_place)
        local kept = spelling.keep(route.rewrite, captures, target, path, o.re_find)
        if not kept then
            return nil
        end
        local args = get("args") or ""
        kept = kept .. (args == "" and "" or "?" .. args)
        if o.sent then
            o.sent(kept)
        end
        return kept
    end
end

return _M
