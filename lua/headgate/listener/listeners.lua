--- Finds the listener of a Gateway by local address, port and name (model.Gateways).
-- docs/design/0021-listeners.md has the rules.
local byte, find, gsub = string.byte, string.find, string.gsub
local match, sub = string.match, string.sub

local _M = {}
local mt = { __index = _M }

local MAX_NAME_BYTES = 253
local STAR = byte("*")
-- How many choices a worker remembers.
local REMEMBERED = 32768

--- A port that only Gateways may serve, and none does.
local CLOSED = { listeners = {} }
_M.CLOSED = CLOSED

local function build_listener(decoded, name)
    decoded.id = match(name, "^listener/(.*)$")
    return decoded
end

local function build_port(decoded)
    local listeners = decoded.listeners
    if not decoded.shared and next(listeners) == "" and next(listeners, "") == nil then
        decoded.only = listeners[""]
    end
    return decoded
end

--- @treturn table by port number, then by address: the name of the port's object
local function index(into, ports)
    for _, text in ipairs(ports) do
        local address, number = match(text, "^%[?(.-)%]?:(%d+)$")
        number = tonumber(number)
        into[number] = into[number] or {}
        into[number][address] = "port/" .. text
    end
    return into
end

--- @tparam table o state; has_host: function(name) reports whether a host of that very name is
--   pushed; config: see config.lua; parse: parse_pem_cert of ngx.ssl
function _M.new(o)
    local opened = o.config.gateway_ports
    local function build_index(decoded)
        local own = {}
        for _, address in ipairs(decoded.addresses) do
            own[address] = true
        end
        return { own = own, numbers = index(index({}, opened), decoded.ports) }
    end
    return setmetatable({
        has_host = o.has_host, handshakes = o.config.authorities,
        indexes = o.state:kind("setting", build_index), ports = o.state:kind("setting", build_port),
        listeners = o.state:kind("setting", build_listener),
        authorities = o.state:kind("setting", function(decoded) return o.parse(decoded.pem) end),
        unpushed = #opened > 0 and build_index({ addresses = {}, ports = {} }),
        stamp = -1, index = false, chosen = {}, choices = 0,
    }, mt)
end

--- Are there any Gateways? The other methods may only be called after this one has said yes.
-- @tparam number stamp of state:stamp()
function _M:in_use(stamp)
    if self.stamp ~= stamp then
        self.stamp, self.index = stamp, self.indexes:get("ports", stamp) or self.unpushed
        self.chosen, self.choices = {}, 0
    end
    return self.index
end

--- @treturn table|nil the port, CLOSED, or nil where only Ingresses are served
function _M:port(address, number)
    local addresses = self.index.numbers[number]
    local name = addresses and addresses[address]
    if not name then
        if self.index.own[address] then
            return CLOSED
        end
        name = addresses and addresses[find(address, ":", 1, true) and "::" or "0.0.0.0"]
    end
    return name and (self.ports:get(name, self.stamp) or CLOSED)
end

local function make_room(self)
    if self.choices >= REMEMBERED then
        self.chosen, self.choices = {}, 0
    end
    self.choices = self.choices + 1
end

--- Remember a port by the local socket address, so that requests need not spell that out.
-- @tparam string|nil destination
-- @tparam function find_port gives what port() does
-- @treturn table|nil|false as port()
function _M:port_at(destination, find_port)
    if not destination then
        return find_port()
    end
    local port = self.chosen[destination]
    if port == nil then
        make_room(self)
        port = find_port() or false
        self.chosen[destination] = port
    end
    return port
end

--- Try a name, and then the wildcards that cover it, the longest first.
local function most_specific(name, try)
    local found, dot = try(name), find(name, ".", 2, true)
    while dot and not found do
        found, dot = try("*" .. sub(name, dot)), find(name, ".", dot + 1, true)
    end
    return found
end

--- nginx.conf may know a host of an Ingress before it is pushed.
local function of_ingress(self, name)
    local wildcard = gsub(name, "^[^.]+%.", "*.")
    return self.has_host(name) or self.has_host(wildcard)
        or self.handshakes[name] or self.handshakes[wildcard]
end

--- The listener whose older route keeps a name, unless another object has a more specific name.
local function keeper(self, port, name)
    local wildcard = gsub(name, "^[^.]+%.", "*.")
    local nearest = most_specific(name, function(n)
        local ingress = port.shared and (n == name or n == wildcard) and self.has_host(n)
        return (port.kept[n] or port.listeners[n] or ingress) and n
    end)
    return port.kept[nearest or ""]
end

local function search(self, port, name)
    local kept = port.kept and keeper(self, port, name)
    if kept then
        return kept
    end
    local named, any = name ~= "", port.listeners[""]
    if named and port.shared and of_ingress(self, name) then
        return nil
    end
    local id = named and most_specific(name, function(n) return port.listeners[n] end)
    if id or not any or not port.shared or not self.has_host("") then
        return id or any
    end
    -- An Ingress without a host gets every name that no route has.
    return named and most_specific(name, function(n) return self.has_host(n .. "/" .. any) end)
        and any
end

local function remember(self, port, name)
    make_room(self)
    local id = search(self, port, (byte(name) == STAR or find(name, "/", 1, true)) and "" or name)
    local listener = id and (self.listeners:get("listener/" .. id, self.stamp)
        or { id = id, closed = true }) or false
    local chosen = self.chosen[port] or {}
    self.chosen[port], chosen[name] = chosen, listener
    return listener
end

--- @tparam table port of port()
-- @tparam string name in lower case
-- @treturn table|false the listener; false if there is none, or the name belongs to an Ingress
function _M:choose(port, name)
    if port.only or #name > MAX_NAME_BYTES then
        name = ""
    end
    local chosen = self.chosen[port]
    local listener = chosen and chosen[name]
    if listener == nil then
        listener = remember(self, port, name)
    end
    return listener
end

--- @return the parsed authorities that verify the clients of a listener, or nil
function _M:authorities_of(listener)
    return (self.authorities:get("listener-ca/" .. listener.authorities, self.stamp))
end

return _M
