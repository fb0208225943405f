--- Session persistence of Gateway API routes (model.Session). The client gets a token in a cookie or a header, which binds it to one
-- peer (endpoint). The token has the form "<peer name>.<start time>.<signature>". The peer's name is a keyed hash of its address.
-- That hides the address from the client, and lets every edge host find the peer without storing any sessions.
--
-- A pod may name its sessions in the same header, as MCP servers do. The client then gets "<token>~<the pod's ID>", and the pod gets only
-- its own ID back.
local directory = require "headgate.upstream.affinity.directory"
local header_variable = require("headgate.http.text").header_variable
local without_copy = require("headgate.ffi.span").of
local can_resume_session = require "headgate.upstream.affinity.resumable"

local find, gsub, match = string.find, string.gsub, string.match

local _M = {}

local MAX_TOKEN_BYTES = 64
local SEPARATOR = "~" -- a token never contains it
local URL_SAFE = { ["+"] = "-", ["/"] = "_" }

--- @tparam table deps
--   ngx               the ngx API
--   get               reads an nginx variable; see variable.lua
--   state, upstreams  the pushed state and its upstreams; see shared/state.lua
-- @treturn table the functions below. Their argument `settings` holds a route's session settings, as the daemon pushed them:
--   name        the name of the cookie or header
--   header      true if the token is in a header instead of a cookie
--   sessionKey  the secret for the hashes
--   lifetimeMs  how long a token is valid, or nil for no limit
--   permanent   true if the cookie outlives the browser session
function _M.new(deps)
    local ngx = deps.ngx
    local self = {}

    local function hash(settings, text)
        local url_safe = gsub(directory.hash(ngx, settings.sessionKey, text), "[+/]", URL_SAFE)
        return url_safe
    end

    local function new_directory(settings)
        return directory.new(function(address) return hash(settings, address) end)
    end

    local function directory_of(settings)
        settings.directory = settings.directory or new_directory(settings)
        return settings.directory
    end

    --- @treturn string|nil the peer's name; nil unless the text is a token with a valid signature
    -- @treturn string|nil the start of the session, in Unix milliseconds
    local function verify(settings, text)
        local payload, peer_name, start_ms, signature = match(text, "^(([%w_-]+)%.(%d+))%.(.+)$")
        if payload and signature == hash(settings, payload) then
            return peer_name, start_ms
        end
    end

    --- @treturn string|nil the peer's name, which is the hash of its address; nil if the token is missing, forged or expired
    function self.read(settings)
        if not settings.variable then
            settings.variable = settings.header and header_variable(settings.name) or "cookie_" .. settings.name
        end
        local value = deps.get(settings.variable, without_copy) or ""
        local token = value:sub(1, MAX_TOKEN_BYTES)
        local separator_at = settings.header and find(token, SEPARATOR, 1, true)
        local peer_name, start_ms = verify(settings, separator_at and token:sub(1, separator_at - 1) or token)
        if not peer_name then
            return nil
        end
        local lifetime_ms = settings.lifetimeMs
        if lifetime_ms and ngx.now() * 1000 - tonumber(start_ms) >= lifetime_ms then
            return nil
        end
        return peer_name
    end

    function self.find_peer(settings, runtime, peer_name)
        return directory_of(settings):find(runtime, peer_name)
    end

    --- Give the pod its own ID back, also if the token has expired. Call this after read(), and only for a session in a header.
    -- @treturn string|nil the header's value without the pod's ID. It is a valid token if read() has returned a peer.
    -- @treturn string|nil the pod's ID
    function self.unwrap(settings)
        local value = deps.get(settings.variable)
        local separator_at = value and find(value, SEPARATOR, 1, true)
        if not separator_at then
            return value
        end
        local token, pod_id = value:sub(1, separator_at - 1), value:sub(separator_at + 1)
        if not verify(settings, token) then
            return nil
        end
        ngx.req.set_header(settings.name, pod_id)
        return token, pod_id
    end

    --- Some pods echo the request's header, and a token is not an ID of theirs.
    local function pod_id_in_response(settings)
        local value = ngx.header[settings.name]
        if type(value) == "table" then -- the header is repeated
            value = value[1]
        end
        return value and value ~= "" and not verify(settings, value) and value or nil
    end

    --- Call this in the header filter of a request that continues a session in a header.
    function self.wrap(settings, token)
        local pod_id = pod_id_in_response(settings)
        if pod_id then
            ngx.header[settings.name] = token .. SEPARATOR .. pod_id
        end
    end

    --- Call this in the header filter.
    -- @tparam string|nil earlier_pod_id the result of unwrap(). A session that moves keeps that ID, unless the new pod names another.
    function self.begin(settings, peer, scheme, earlier_pod_id)
        local payload = string.format("%s.%d", directory_of(settings):name(peer), ngx.now() * 1000)
        local token = payload .. "." .. hash(settings, payload)
        if settings.header then
            local pod_id = pod_id_in_response(settings) or earlier_pod_id
            ngx.header[settings.name] = pod_id and token .. SEPARATOR .. pod_id or token
            return
        end
        local cookies = ngx.header["Set-Cookie"]
        -- nginx returns nil, a string or a list, depending on how many cookies the response already sets.
        if type(cookies) ~= "table" then
            cookies = { cookies }
        end
        local max_age = settings.permanent and "; Max-Age=" .. math.ceil(settings.lifetimeMs / 1000) or ""
        -- A request without the cookie would replace the session, so a form of another site must bring it too. The cookie grants nothing.
        -- Over plain HTTP, browsers refuse a cookie with SameSite=None.
        local cross_site = scheme == "https" and "; Secure; SameSite=None" or ""
        cookies[#cookies + 1] = settings.name .. "=" .. token .. "; Path=/" .. max_age .. "; HttpOnly" .. cross_site
        ngx.header["Set-Cookie"] = cookies
    end

    --- Keep a session on its backend when a rule splits traffic.
    -- @tparam table routes the routes of one rule, one for each backend
    -- @treturn table|nil the route whose backend contains the session's peer; nil if the weights should decide
    function self.find_sticky_route(routes)
        local peer_name
        for _, route in ipairs(routes) do
            local settings = _M.settings_of(route)
            if settings then
                peer_name = peer_name or self.read(settings)
                if not peer_name then
                    return nil
                end
                local upstream = deps.upstreams:get(route.backend, deps.state:stamp())
                local peer = upstream and self.find_peer(settings, upstream.runtime, peer_name)
                -- Stay with this backend if the peer is available for its sessions. Also stay if the peer is `full`, which means that it is
                -- at its concurrency limit: being busy is no reason to move a session to another backend.
                if peer and (can_resume_session(peer) or peer.full) then
                    return route
                end
            end
        end
    end

    return self
end

function _M.settings_of(route)
    local delivery = route.backend and route.steps and route.steps.delivery
    return delivery and delivery.session
end

return _M
