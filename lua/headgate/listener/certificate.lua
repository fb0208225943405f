--- Chooses the certificate of a handshake by SNI. It tries the host that serves the name (exact,
-- one-label wildcard, any host), then the default of the settings, then that of nginx.conf. A host
-- without a certificate gets the default one and not a wildcard's, which may belong to another
-- tenant. After any error, the handshake goes on with the certificate of nginx.conf.
local class_suffix = require("headgate.route.class").suffix
local normal = require("headgate.http.text").server_name

local find, gsub, sub = string.find, string.gsub, string.sub

local _M = {}

local MAX_NAME_BYTES = 253

local built = 0

--- The build function of state:kind("cert"). It keeps only a version number, because the PEM of
-- 5,000 certificates takes 6 MiB. The body is read again when it is parsed.
function _M.build_certificate(decoded)
    if type(decoded.chain) ~= "string" or type(decoded.key) ~= "string" then
        return nil, "a certificate without chain or key"
    end
    built = built + 1
    return built
end

--- The build function of state:kind("sni").
function _M.build_sni(decoded)
    if type(decoded.certificate) ~= "string" then
        return nil, "names no certificate"
    end
    return decoded.certificate
end

--- Make the function of the phase.
-- @tparam table o ssl: ngx.ssl; state, sni, certificates, settings: of this worker; report;
--   has_host: function(name, suffix) reports whether a host of that very name is served, in the
--   class with that suffix (class.lua);
--   cache: see lru_cache.lua, for parsed certificates: {token, chain, key}, without chain and key
--   when it never could be parsed
-- @treturn function function(port): the port of a class (listeners.lua), or nil
-- @treturn function function(id, stamp) gives a parsed certificate, or nil
function _M.new(o)
    local ssl, cache = o.ssl, o.cache

    --- Parse a certificate, once per pushed body. If that fails, the previous version stays in use.
    local function parsed(id, stamp)
        local token = o.certificates:get(id, stamp)
        if not token then
            return nil
        end
        local known = cache:get(id)
        if known and known.token == token then
            return known.chain and known
        end
        local pem = o.certificates:read(id)
        if not pem then
            -- It was deleted just now.
            return known and known.chain and known
        end
        local chain, chain_err = ssl.parse_pem_cert(pem.chain)
        local key, key_err
        if chain then
            key, key_err = ssl.parse_pem_priv_key(pem.key)
        end
        if not key then
            o.report:failed("cert/" .. id, chain_err or key_err or "cannot be parsed")
            known = known or {}
            known.token = token
            cache:set(id, known)
            return known.chain and known
        end
        known = { token = token, chain = chain, key = key }
        cache:set(id, known)
        return known
    end

    --- @treturn table|nil the certificate of a host's own
    -- @treturn boolean|nil the search ends here: there is such a host
    local function by_name(name, suffix, stamp)
        local id = o.sni:get(name .. suffix, stamp)
        local found = id and parsed(id, stamp)
        return found, found or o.has_host(name, suffix)
    end

    local function of_host(name, suffix, stamp)
        -- A client's name is never a wildcard. With a slash, it could name the host of a class.
        if name and #name <= MAX_NAME_BYTES and not find(name, "^%*") and name ~= ""
            and not find(name, "/", 1, true) then
            name = normal(name)
            local found, ends = by_name(name, suffix, stamp)
            if ends then
                return found
            end
            local dot = find(name, ".", 1, true)
            if dot and dot > 1 then
                found, ends = by_name("*" .. sub(name, dot), suffix, stamp)
                if ends then
                    return found
                end
            end
        end
        return (by_name("", suffix, stamp))
    end

    local function choose(name, port, stamp)
        local found = of_host(name, class_suffix(port and port.class), stamp)
        if found then
            return found
        elseif port then
            return port.certificate and parsed(port.certificate, stamp)
        end
        local settings = o.settings:get("global", stamp)
        local id = settings and settings.defaultCertificate
        return id and parsed(id, stamp)
    end

    local function is_known(name, port)
        local suffix = class_suffix(port and port.class)
        name = normal(name)
        return name ~= ""
            and (o.has_host(name, suffix) or o.has_host((gsub(name, "^[^.]+", "*")), suffix))
    end

    return function(port)
        local stamp = o.state:stamp()
        local settings = o.settings:get("global", stamp)
        if settings and settings.rejectUnknown and not is_known(ssl.server_name(), port) then
            return o.reject("unknown-server-name")
        end
        local found = choose(ssl.server_name(), port, stamp)
        if not found then
            return
        end
        local ok, err = ssl.clear_certs()
        if ok then
            ok, err = ssl.set_cert(found.chain)
        end
        if ok then
            ok, err = ssl.set_priv_key(found.key)
        end
        if not ok then
            o.log("certificate for ", ssl.server_name(), ": ", err)
        end
    end, parsed
end

return _M
