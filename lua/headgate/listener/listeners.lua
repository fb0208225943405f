--- Finds the Gateway API listener for a local address, port and hostname (model.Gateways in Go). It also finds the Ingress class
-- for which a local address is reserved (model.Classes). docs/design/gateway-listeners.md has the rules.
--
-- A "port" is a table that describes one address and port number. Its main fields are:
--   listeners  listener IDs by hostname; the key "" stands for the listener without a hostname
--   shared     true if Ingresses are served there too
--   kept       listener IDs by hostname, for hostnames that several objects ask for; the listener of the oldest route keeps the hostname
--   class      the Ingress class, if the address is reserved for one
--   only       set if a single listener gets every request, whatever its hostname
--
-- A `stamp` identifies the current configuration version. Cached results are dropped when it changes.
local class_suffix = require("headgate.route.class").suffix

local byte, find, gsub = string.byte, string.find, string.gsub
local match, sub = string.match, string.sub

local _M = {}
local mt = { __index = _M }

local NONE = {}
local MAX_NAME_BYTES = 253
local STAR = byte("*")
-- The maximum number of lookup results that a worker caches.
local MAX_CACHED_RESULTS = 32768

--- Stands for a port that is reserved for Gateways, but has no listener.
local CLOSED = { listeners = {} }
_M.CLOSED = CLOSED

local function build_listener(decoded, name)
    decoded.id = match(name, "^listener/(.*)$")
    return decoded
end

local function build_port(decoded)
    local listeners = decoded.listeners
    -- Fast path: if the port's only listener has no hostname, every request goes to that listener.
    local has_only_catch_all = next(listeners) == "" and next(listeners, "") == nil -- "" is both the first and the last key
    if has_only_catch_all and not decoded.shared then
        decoded.only = listeners[""]
    end
    return decoded
end

--- Add ports such as "10.0.0.1:443" or "[::1]:443" to an index, so that into[number][address] is the name of the port's object.
local function index_ports(into, ports)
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

--- @tparam table deps
--   state: this worker's view of the configuration
--   has_host: function(name), reports whether exactly that hostname is configured. The name "" is the catch-all Ingress host,
--     and "<hostname>/<listener ID>" is a hostname with routes on that listener.
--   config: the settings from nginx.conf
--   parse: ngx.ssl.parse_pem_cert
function _M.new(deps)
    local ports_in_nginx_conf = deps.config.gateway_ports
    -- An index has these fields:
    --   own          the set of addresses that are reserved for Gateways
    --   numbers      numbers[port number][address] is the name of a port's object
    --   classes      the Ingress classes with their own addresses
    --   class_ports  the ports of those classes, by address
    local function build_index(decoded)
        local gateway_addresses = {}
        for _, address in ipairs(decoded.addresses) do
            gateway_addresses[address] = true
        end
        local numbers = index_ports({}, ports_in_nginx_conf)
        index_ports(numbers, decoded.ports)
        return {
            own = gateway_addresses, numbers = numbers,
            classes = decoded.classes, class_ports = index_classes(decoded.classes),
        }
    end
    return setmetatable({
        has_host = deps.has_host, mtls_hosts = deps.config.authorities,
        -- Each kind() is a cache of objects from the daemon. Its get(name, stamp) converts an object with the given function.
        indexes = deps.state:kind("setting", build_index), ports = deps.state:kind("setting", build_port),
        listeners = deps.state:kind("setting", build_listener),
        authorities = deps.state:kind("setting", function(decoded) return deps.parse(decoded.pem) end),
        -- The fallback index for the ports that nginx.conf opens, as long as the daemon has sent no Gateways.
        fallback_index = #ports_in_nginx_conf > 0 and build_index({ addresses = {}, ports = {} }),
        -- The cache holds two kinds of results: cache[socket address] is a port, and cache[port][hostname] is a listener.
        stamp = -1, index = false, cache = {}, cache_size = 0,
    }, mt)
end

--- Report whether there are Gateways, or Ingress classes with their own addresses. This also refreshes the index.
-- Call the methods that take no stamp only after this has returned a true value.
function _M:in_use(stamp)
    if self.stamp ~= stamp then
        local index = self.indexes:get("ports", stamp) or self.fallback_index
        self.stamp = stamp
        self.index = index
        self.cache, self.cache_size = {}, 0
    end
    return self.index
end

local function wildcard_address(address)
    return find(address, ":", 1, true) and "::" or "0.0.0.0"
end

--- Report whether nginx listens on this port on all addresses only because a Gateway needs it.
local function opened_for_gateways(self, address, number)
    local addresses = self.fallback_index and self.fallback_index.numbers[number]
    return addresses and addresses[wildcard_address(address)]
end

--- Look up a local address and port number.
-- @treturn table|nil the port, CLOSED, or nil if only ordinary Ingresses are served there
function _M:port(address, number)
    local class_port = self.index.class_ports and self.index.class_ports[address]
    if class_port then
        -- A Gateway's port on 0.0.0.0 also accepts connections for the class's address, but nothing may be served on them.
        return opened_for_gateways(self, address, number) and CLOSED or class_port
    end
    local addresses = self.index.numbers[number]
    local name = addresses and addresses[address]
    if not name then
        -- A Gateway's own address never falls back to the listeners on the wildcard address.
        if self.index.own[address] then
            return CLOSED
        end
        name = addresses and addresses[wildcard_address(address)]
    end
    if not name then
        return nil
    end
    return self.ports:get(name, self.stamp) or CLOSED
end

-- Count a new cache entry. A full cache is emptied, because clients can send any number of different hostnames.
local function reserve_cache_slot(self)
    if self.cache_size >= MAX_CACHED_RESULTS then
        self.cache, self.cache_size = {}, 0
    end
    self.cache_size = self.cache_size + 1
end

--- Look up a port through a cache, so that requests need not convert their local address to text.
-- @tparam string|nil destination the raw local socket address, which is the cache key
-- @tparam function find_port called on a cache miss; returns the result of port()
-- @treturn table|nil|false the port, if there is one
function _M:port_at(destination, find_port)
    if not destination then
        return find_port()
    end
    local port = self.cache[destination]
    if port == nil then
        reserve_cache_slot(self)
        port = find_port() or false
        self.cache[destination] = port
    end
    return port
end

--- Call try for a name and its wildcards, such as "a.shop.test", "*.shop.test" and "*.test". Return its first true result.
local function most_specific(name, try)
    local found = try(name)
    local dot = find(name, ".", 2, true)
    while dot and not found do
        found = try("*" .. sub(name, dot))
        dot = find(name, ".", dot + 1, true)
    end
    return found
end

--- Report whether an Ingress serves the hostname. self.mtls_hosts holds the hostnames with client certificate checks from nginx.conf,
-- which may be known before the daemon has sent their routes.
local function is_ingress_host(self, name)
    local wildcard = gsub(name, "^[^.]+%.", "*.") -- "a.shop.test" becomes "*.shop.test"
    return self.has_host(name) or self.has_host(wildcard)
        or self.mtls_hosts[name] or self.mtls_hosts[wildcard]
end

--- Return the ID of the listener whose older route has won the hostname, unless another object has a more specific hostname.
local function find_conflict_winner(self, port, name)
    local wildcard = gsub(name, "^[^.]+%.", "*.")
    local nearest = most_specific(name, function(candidate)
        -- The wildcard of an Ingress covers only one label, whereas the wildcard of a listener covers any number.
        local could_be_ingress_host = candidate == name or candidate == wildcard
        local has_ingress = port.shared and could_be_ingress_host and self.has_host(candidate)
        if port.kept[candidate] or port.listeners[candidate] or has_ingress then
            return candidate
        end
        return nil
    end)
    return port.kept[nearest or ""]
end

-- Return the ID of the listener for a hostname, or nil or false if there is none. The precedence is: the winner of a conflict,
-- an Ingress with the hostname, the listener with the most specific hostname, and the listener without a hostname.
local function find_listener_id(self, port, name)
    local winner = port.kept and find_conflict_winner(self, port, name)
    if winner then
        return winner
    end
    local has_name = name ~= ""
    if has_name and port.shared and is_ingress_host(self, name) then
        return nil
    end
    local id = has_name and most_specific(name, function(candidate) return port.listeners[candidate] end)
    if id then
        return id
    end
    local catch_all = port.listeners[""]
    local competes_with_ingress = catch_all and port.shared and self.has_host("")
    if not competes_with_ingress then
        return catch_all
    end
    -- Both an Ingress and a listener are catch-alls. The listener gets only the hostnames for which it has a route.
    local has_route = has_name and most_specific(name, function(candidate) return self.has_host(candidate .. "/" .. catch_all) end)
    return has_route and catch_all
end

local function find_and_cache_listener(self, port, name)
    reserve_cache_slot(self)
    -- A name with a leading "*" or a slash could match an internal key, so treat it as no name.
    local safe_name = name
    if byte(name) == STAR or find(name, "/", 1, true) then
        safe_name = ""
    end
    local id = find_listener_id(self, port, safe_name)
    local listener = false
    if id then
        -- If the listener's object is missing, fail closed: a listener that is marked `closed` rejects all traffic.
        listener = self.listeners:get("listener/" .. id, self.stamp) or { id = id, closed = true }
    end
    local listeners_by_name = self.cache[port] or {}
    listeners_by_name[name] = listener
    self.cache[port] = listeners_by_name
    return listener
end

--- Choose the listener for a hostname.
-- @tparam table port the result of port()
-- @tparam string name in lower case
-- @treturn table|false the listener; false if there is none, or the name belongs to an Ingress
function _M:choose(port, name)
    -- Share one cache entry if the name makes no difference, or is too long to be a hostname.
    if port.only or #name > MAX_NAME_BYTES then
        name = ""
    end
    local listeners_by_name = self.cache[port]
    local listener = listeners_by_name and listeners_by_name[name]
    if listener == nil then
        listener = find_and_cache_listener(self, port, name)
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
    -- The callback returns nothing, so it is called for every candidate.
    most_specific(name, function(candidate) names[#names + 1] = candidate end)
    local ids = {}
    for _, addresses in pairs(self.index.numbers) do
        for _, port_name in pairs(addresses) do
            local port = self.ports:get(port_name, stamp) or CLOSED
            if port.kept and port.kept[name] then
                ids[port.kept[name]] = true
            end
            for _, candidate in ipairs(names) do
                local id = port.listeners[candidate]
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

--- Report whether Ingress classes forbid serving a hostname on a port. That is the case if the port belongs to a class that
-- does not have the hostname, or if a class has the hostname and nothing on this port does. For example, a hostname that exists only
-- in the class "internal" is withheld on the public addresses. class_suffix turns "shop.test" into the host ID "shop.test/@internal".
-- @tparam table|nil port the result of port()
function _M:withholds(port, name, stamp)
    if port and port.class then
        return not self.has_host(name .. class_suffix(port.class))
    end
    for _, class in ipairs(self:classes(stamp)) do
        if self.has_host(name .. class_suffix(class.name)) then
            -- The name is also served here if an ordinary Ingress has it, or if a listener of this port covers it.
            local serves_ingresses = not port or port.shared
            if serves_ingresses and self.has_host(name) then
                return false
            end
            local listener = port and self:choose(port, name)
            return not listener
        end
    end
    return false
end

--- Return the parsed CA certificates that verify the clients of a listener, or nil.
function _M:authorities_of(listener)
    return (self.authorities:get("listener-ca/" .. listener.authorities, self.stamp))
end

return _M
