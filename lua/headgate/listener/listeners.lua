--- Finds the listener of a Gateway by local address, port and name (model.Gateways), and the
-- Ingress class that a local address is reserved for (model.Classes).
-- docs/design/0021-listeners.md has the rules.
local class_suffix = require("headgate.route.class").suffix

local byte, find, gsub = string.byte, string.find, string.gsub
local match, sub = string.match, string.sub

local _M = {}
local mt = { __index = _M }

local NONE = {}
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

--- Make one port for each class. It stands for all configured ports on the addresses of the class.
-- @treturn table|nil the ports by address; nil without classes
local function index_classes(classes)
    if not classes then
        return nil
    end
    local ports = {}
    for _, class in ipairs(classes) do
        local port = {
            class = class.name, certificate = class.defaultCertificate,
            shared = true, listeners = {},
        }
        for _, address in ipairs(class.addresses) do
            ports[address] = port
        end
    end
    return ports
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
        return {
            own = own, numbers = index(index({}, opened), decoded.ports),
            classes = decoded.classes, class_ports = index_classes(decoded.classes),
        }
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

--- Are there any Gateways, or classes with addresses of their own? The other methods may only be
-- called after this one has said yes.
-- @tparam number stamp of state:stamp()
function _M:in_use(stamp)
    if self.stamp ~= stamp then
        self.stamp, self.index = stamp, self.indexes:get("ports", stamp) or self.unpushed
        self.chosen, self.choices = {}, 0
    end
    return self.index
end

local function all_addresses(address)
    return find(address, ":", 1, true) and "::" or "0.0.0.0"
end

--- Has nginx opened a port on all addresses only because a Gateway asks for it?
local function opened_for_gateways(self, address, number)
    local addresses = self.unpushed and self.unpushed.numbers[number]
    return addresses and addresses[all_addresses(address)]
end

--- @treturn table|nil the port, CLOSED, or nil where only the Ingresses of the shared addresses are
--   served. A port on the address of a class has the field class.
function _M:port(address, number)
    local of_class = self.index.class_ports and self.index.class_ports[address]
    if of_class then
        return opened_for_gateways(self, address, number) and CLOSED or of_class
    end
    local addresses = self.index.numbers[number]
    local name = addresses and addresses[address]
    if not name then
        if self.index.own[address] then
            return CLOSED
        end
        name = addresses and addresses[all_addresses(address)]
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

--- Find the listeners, on any port, that can have routes for a host name. For "a.shop.test", these
-- are the listeners for "a.shop.test", "*.shop.test" and "*.test", and those without a host name.
-- @treturn table the set of their IDs
function _M:covering(name, stamp)
    if not self:in_use(stamp) then
        return NONE
    end
    local names = { "" }
    most_specific(name, function(n) names[#names + 1] = n end)
    local ids = {}
    for _, addresses in pairs(self.index.numbers) do
        for _, port_name in pairs(addresses) do
            local port = self.ports:get(port_name, stamp) or CLOSED
            if port.kept and port.kept[name] then
                ids[port.kept[name]] = true
            end
            for _, n in ipairs(names) do
                local id = port.listeners[n]
                if id then
                    ids[id] = true
                end
            end
        end
    end
    return ids
end

--- @treturn table the classes with addresses of their own, each with its name
function _M:classes(stamp)
    return self:in_use(stamp) and self.index.classes or NONE
end

--- Do the classes keep a name away from a port? They do if the port belongs to a class that lacks
-- the name, or if the port is shared and only a class has the name.
-- @tparam table|nil port of port()
function _M:withholds(port, name, stamp)
    if port and port.class then
        return not self.has_host(name .. class_suffix(port.class))
    end
    for _, class in ipairs(self:classes(stamp)) do
        if self.has_host(name .. class_suffix(class.name)) then
            local served_here = (not port or port.shared) and self.has_host(name)
                or port and self:choose(port, name)
            return not served_here
        end
    end
    return false
end

--- @return the parsed authorities that verify the clients of a listener, or nil
function _M:authorities_of(listener)
    return (self.authorities:get("listener-ca/" .. listener.authorities, self.stamp))
end

return _M
