--- Chooses the certificate of a TLS handshake by SNI. It looks for the host that serves the name: first the exact name, then a
-- one-label wildcard, then the catch-all host. If that gives no certificate, it uses the configured default certificate,
-- and finally the certificate in nginx.conf, which is also the fallback after any error.
--
-- A host without a certificate gets the default certificate, never a wildcard host's, which may belong to another tenant.
--
-- In this file, `stamp` identifies the current configuration version for cache lookups. `suffix` is appended to a hostname
-- to look it up in an Ingress class that has its own addresses. It is "/@internal" for the class "internal", and "" without a class.
local class_suffix = require("headgate.route.class").suffix
local normalize_name = require("headgate.http.text").server_name

local find, gsub, sub = string.find, string.gsub, string.sub

local _M = {}

local MAX_NAME_BYTES = 253

local last_version = 0

--- Convert a certificate from the daemon to the value that a worker caches. That value is only a unique version number,
-- because the PEM text of 5,000 certificates takes 6 MiB. The PEM is read from shared memory again when it is parsed.
function _M.build_certificate(decoded)
    if type(decoded.chain) ~= "string" or type(decoded.key) ~= "string" then
        return nil, "a certificate without chain or key"
    end
    last_version = last_version + 1
    return last_version
end

--- Convert an SNI entry from the daemon to the value that a worker caches: the certificate's ID.
function _M.build_sni(decoded)
    if type(decoded.certificate) ~= "string" then
        return nil, "names no certificate"
    end
    return decoded.certificate
end

--- Create the ssl_certificate_by_lua handler.
-- @tparam table deps
--   ssl: ngx.ssl
--   state: this worker's view of the configuration
--   sni, certificates, settings: this worker's caches of those objects
--   report: records errors for the worker's status
--   has_host: function(name, suffix), reports whether exactly that hostname is served
--   cache: an LRU cache of parsed certificates {version, chain, key}; chain and key are nil if parsing never succeeded
--   reject: function(reason), fails the handshake
--   log: writes to the error log
-- @treturn function function(port), the handler; port describes the port of an Ingress class (listeners.lua), or is nil
-- @treturn function function(id, stamp), which returns a parsed certificate or nil
function _M.new(deps)
    local ssl, cache = deps.ssl, deps.cache

    --- Return a parsed certificate. Each version is parsed only once. If parsing fails, the previous version stays in use.
    local function get_parsed(id, stamp)
        local version = deps.certificates:get(id, stamp)
        if not version then
            return nil
        end
        local cached = cache:get(id)
        local last_good -- the cache entry, if some version could be parsed
        if cached and cached.chain then
            last_good = cached
        end
        if cached and cached.version == version then
            return last_good
        end
        local pem = deps.certificates:read(id)
        if not pem then
            -- It was deleted just now.
            return last_good
        end
        local chain, chain_err = ssl.parse_pem_cert(pem.chain)
        local key, key_err
        if chain then
            key, key_err = ssl.parse_pem_priv_key(pem.key)
        end
        if not key then
            deps.report:failed("cert/" .. id, chain_err or key_err or "cannot be parsed")
            -- Record the broken version, so that it is not parsed again, but keep the previous chain and key.
            cached = cached or {}
            cached.version = version
            cache:set(id, cached)
            return last_good
        end
        cached = { version = version, chain = chain, key = key }
        cache:set(id, cached)
        return cached
    end

    --- @treturn table|nil the host's own certificate
    -- @return a true value if the host exists, which ends the search
    local function lookup_host(name, suffix, stamp)
        local id = deps.sni:get(name .. suffix, stamp)
        local found = id and get_parsed(id, stamp)
        return found, found or deps.has_host(name, suffix)
    end

    local function find_host_certificate(name, suffix, stamp)
        -- Ignore names that could match internal keys: a leading "*" would match a wildcard host, and a slash could select another class.
        local has_valid_length = name and name ~= "" and #name <= MAX_NAME_BYTES
        if has_valid_length and not find(name, "^%*") and not find(name, "/", 1, true) then
            name = normalize_name(name)
            local found, host_exists = lookup_host(name, suffix, stamp)
            if host_exists then
                return found
            end
            local dot = find(name, ".", 1, true)
            if dot and dot > 1 then
                found, host_exists = lookup_host("*" .. sub(name, dot), suffix, stamp)
                if host_exists then
                    return found
                end
            end
        end
        -- The catch-all host has the empty name.
        return (lookup_host("", suffix, stamp))
    end

    -- Return the host's certificate, or else the default certificate.
    local function choose(name, port, stamp)
        local found = find_host_certificate(name, class_suffix(port and port.class), stamp)
        if found then
            return found
        elseif port then
            -- The address belongs to an Ingress class, which has its own default certificate.
            return port.certificate and get_parsed(port.certificate, stamp)
        end
        local settings = deps.settings:get("global", stamp)
        local id = settings and settings.defaultCertificate
        return id and get_parsed(id, stamp)
    end

    -- Report whether an exact or wildcard host serves the name. The catch-all host does not count.
    local function is_known(name, port)
        local suffix = class_suffix(port and port.class)
        name = normalize_name(name)
        if name == "" then
            return false
        end
        if deps.has_host(name, suffix) then
            return true
        end
        local wildcard = gsub(name, "^[^.]+", "*") -- "a.example" becomes "*.example"
        return (deps.has_host(wildcard, suffix))
    end

    local function set_certificate(port)
        local stamp = deps.state:stamp()
        local settings = deps.settings:get("global", stamp)
        if settings and settings.rejectUnknown and not is_known(ssl.server_name(), port) then
            return deps.reject("unknown-server-name")
        end
        local found = choose(ssl.server_name(), port, stamp)
        if not found then
            return -- nginx keeps the certificate from nginx.conf
        end
        local ok, err = ssl.clear_certs()
        if ok then
            ok, err = ssl.set_cert(found.chain)
        end
        if ok then
            ok, err = ssl.set_priv_key(found.key)
        end
        if not ok then
            deps.log("certificate for ", ssl.server_name(), ": ", err)
        end
    end

    return set_certificate, get_parsed
end

return _M
