--- Finds out whether nginx would serve a request from its cache, before the request has to wait for a full Service.
--
-- nginx looks a key up only while it proxies, when Lua can no longer wait. So this module sends a HEAD request with the same key and
-- headers to an internal location that has the same cache and no backend. See docs/design/cache.md.
local _M = {}

local TIMEOUT_MS = 1000
-- A page with a hundred files must not take a hundred further connections. The other lookups wait for one of these.
local CONNECTION_LIMITS = { pool = "headgate cache", pool_size = 8, backlog = 10000 }
-- The internal location reports "$upstream_cache_status:$upstream_addr". An entry that is served only if the backend fails has an address.
local RESULT_HEADER = "\r\nHeadgate-Cached: "
local STATES = { ["HIT:"] = "fresh", ["STALE:"] = "stale", ["UPDATING:"] = "stale" }
local MAX_LOOKUPS = 3

--- The rewrite_by_lua handler of the internal location.
function _M.select_entry(ngx)
    local zone, key = ngx.var.args:match("^([%w_]+)&(.*)$")
    ngx.var.hg_cache, ngx.var.hg_cache_key = zone, ngx.decode_base64(key)
end

--- The current request's headers go along, because they select the variant of a response with Vary.
local function build_request(ngx, zone, key)
    local lines = { "HEAD /cached?" .. zone .. "&" .. ngx.encode_base64(key) .. " HTTP/1.0" }
    local no_limit, keep_case = 0, true
    for name, values in pairs(ngx.req.get_headers(no_limit, keep_case)) do
        for _, value in ipairs(type(values) == "table" and values or { values }) do
            lines[#lines + 1] = name .. ": " .. value
        end
    end
    return table.concat(lines, "\r\n") .. "\r\n\r\n"
end

local function ask(ngx, address, request)
    local socket = ngx.socket.tcp()
    socket:settimeout(TIMEOUT_MS)
    if not socket:connect(address, CONNECTION_LIMITS) then
        return nil
    end
    local result = socket:send(request) and socket:receiveuntil(RESULT_HEADER)() and socket:receive()
    socket:close()
    return STATES[result]
end

--- This yields. The result holds until the caller yields again, unless the entry is evicted.
-- @tparam string address the internal socket
-- @treturn string|nil "fresh", or "stale" if the entry may be served while it is refreshed; nil if the request needs the backend
function _M.state_of(ngx, address, zone, key)
    local request = build_request(ngx, zone, key)
    for _ = 1, MAX_LOOKUPS do
        local second = ngx.time()
        local state = ask(ngx, address, request)
        if not state or ngx.time() == second then -- Entries expire at whole seconds.
            return state
        end
    end
    return nil
end

return _M
