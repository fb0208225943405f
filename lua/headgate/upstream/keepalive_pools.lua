--- Names the keepalive pools: the `upstream` blocks of nginx.conf that hold idle connections. All upstreams share them.
local byte, format, rep, sub = string.byte, string.format, string.rep, string.sub

local _M = {}

-- Both numbers must match nginxconf.Pools and nginxconf.poolName.
local POOLS = 64
local POOL_NAME_LENGTHS = 8
-- A pool's name starts with two digits and an underscore, as in "07_http".
local POOL_NUMBER_DIGITS = 2
local UNDERSCORE = byte("_")

--- A worker assigns the pools round-robin, in the order in which it first uses the upstreams. That spreads the upstreams evenly, and
-- prefers the first pools, which nginx finds fastest.
function _M.name(upstreams_seen)
    local number = upstreams_seen % POOLS
    -- The underscores vary the names' lengths. nginx compares the length first when it searches for a pool, so it skips most names.
    return format("%02d_http", number) .. rep("_", number % POOL_NAME_LENGTHS)
end

--- Return the name of the keepalive pool that an upstream uses with a profile (a backend protocol with TLS and buffer settings).
-- @tparam table upstream built by builder.lua
-- @tparam string|nil profile_pool from model.Profile.Pool() in Go. For an upstream whose default pool is "08_http":
--   nil                 gives "08_http"
--   "_grpc"             gives "08_grpc", the pool with the same number
--   "headgate_fastcgi"  is returned as it is, like any name that does not begin with "_"
-- @treturn string
function _M.for_profile(upstream, profile_pool)
    if not profile_pool then
        return upstream.pool
    end
    if byte(profile_pool) ~= UNDERSCORE then
        return profile_pool
    end
    -- Cache the name for each suffix, so that requests need not concatenate strings.
    local pools = upstream.pools
    if not pools then
        pools = {}
        upstream.pools = pools
    end
    local name = pools[profile_pool]
    if not name then
        name = sub(upstream.pool, 1, POOL_NUMBER_DIGITS) .. profile_pool
        pools[profile_pool] = name
    end
    return name
end

--- The protocol is the second word in the name of a pool, such as "07_http__" or "headgate_grpcs_unkept".
-- @treturn string "http", "https", "grpc", "grpcs" or "fastcgi"; "any" for a pool of windows_login.lua
function _M.protocol(pool)
    return pool:match("^%w+_(%l+)") or "http"
end

--- Return the pool that has the same protocol, and never reuses a connection.
function _M.without_keepalive(pool)
    local protocol = _M.protocol(pool)
    return protocol == "fastcgi" and pool or "unkept_" .. protocol -- the pool for FastCGI has no keepalive anyway
end

return _M
