--- Session persistence of Gateway API routes (model.Session). The client gets a token of the form "<peer>.<start time>.<signature>",
-- in a cookie or a header. <peer> is a keyed hash of an endpoint's address, so every edge host can read the token without storing it.
local directory = require "headgate.upstream.affinity.directory"
local header_variable = require("headgate.http.text").header_variable
local without_copy = require("headgate.ffi.span").of
local resumable = require "headgate.upstream.affinity.resumable"

local gsub, match = string.gsub, string.match

local _M = {}

local MAX_TOKEN_BYTES = 64
local URL_SAFE = { ["+"] = "-", ["/"] = "_" }

--- Create the functions that read and issue tokens.
-- @tparam table deps
--   ngx               the ngx API
--   get               reads an nginx variable; see variable.lua
--   state, upstreams  the pushed state and its upstreams; see shared/state.lua
-- @treturn table the functions below. Their argument `session` holds a route's session settings, as the daemon pushed them:
--   name        the name of the cookie or header
--   header      true if the token is in a header instead of a cookie
--   sessionKey  the secret for the hashes
--   lifetimeMs  how long a token is valid, or nil for no limit
--   permanent   true if the cookie outlives the browser session
function _M.new(deps)
    local ngx = deps.ngx
    local self = {}

    local function hash(session, text)
        return (gsub(directory.hash(ngx, session.sessionKey, text), "[+/]", URL_SAFE))
    end

    local function new_directory(session)
        return directory.new(function(address) return hash(session, address) end)
    end

    -- Return the mapping between peers and their hashed names (directory.lua). It is cached in the settings.
    local function directory_of(session)
        session.directory = session.directory or new_directory(session)
        return session.directory
    end

    --- Read and verify the request's token.
    -- @treturn string|nil the peer's name, which is the hash of its address; nil if the token is missing, forged or expired
    function self.read(session)
        -- Work out once which nginx variable holds the token.
        if not session.variable then
            session.variable = session.header and header_variable(session.name) or "cookie_" .. session.name
        end
        -- without_copy avoids copying a long value into a Lua string. Only its first bytes are copied below.
        local value = deps.get(session.variable, without_copy) or ""
        local token = value:sub(1, MAX_TOKEN_BYTES)
        -- `signed` is the part "<peer>.<start time>".
        local signed, name, start_ms, signature = match(token, "^(([%w_-]+)%.(%d+))%.(.+)$")
        if not signed or signature ~= hash(session, signed) then
            return nil
        end
        local lifetime_ms = session.lifetimeMs
        if lifetime_ms and ngx.now() * 1000 - tonumber(start_ms) >= lifetime_ms then
            return nil
        end
        return name
    end

    --- Return the peer with a name from a token, or nil. `runtime` is the upstream's state, with the lists of its peers.
    function self.peer(session, runtime, name)
        return directory_of(session):find(runtime, name)
    end

    --- Start a session, by adding a token for the peer to the response. Call this in the header filter.
    function self.begin(session, peer, scheme)
        local signed = string.format("%s.%d", directory_of(session):name(peer), ngx.now() * 1000)
        local token = signed .. "." .. hash(session, signed)
        if session.header then
            ngx.header[session.name] = token
            return
        end
        local cookies = ngx.header["Set-Cookie"]
        -- nginx returns nil, a string or a list, depending on how many cookies the response already sets.
        if type(cookies) ~= "table" then
            cookies = { cookies }
        end
        local max_age = session.permanent and "; Max-Age=" .. math.ceil(session.lifetimeMs / 1000) or ""
        local secure = scheme == "https" and "; Secure" or ""
        cookies[#cookies + 1] = session.name .. "=" .. token .. "; Path=/" .. max_age .. secure .. "; HttpOnly; SameSite=Lax"
        ngx.header["Set-Cookie"] = cookies
    end

    --- For a rule that splits traffic between backends, find the backend to which the request's session belongs.
    -- @tparam table routes one variant of the route for each backend
    -- @treturn table|nil the variant whose backend contains the session's peer
    function self.variant(routes)
        local name
        for _, route in ipairs(routes) do
            local session = _M.of(route)
            if session then
                name = name or self.read(session)
                if not name then
                    return nil
                end
                local upstream = deps.upstreams:get(route.backend, deps.state:stamp())
                local peer = upstream and self.peer(session, upstream.runtime, name)
                -- Stay with this backend if the peer can serve the session, or if it is merely at its concurrency limit (`full`).
                if peer and (resumable(peer) or peer.full) then
                    return route
                end
            end
        end
    end

    return self
end

--- @treturn table|nil the session settings of a route
function _M.of(route)
    -- route.steps holds the settings of the route's filters. Sessions belong to the filter "delivery".
    local delivery = route.backend and route.steps and route.steps.delivery
    return delivery and delivery.session
end

return _M
