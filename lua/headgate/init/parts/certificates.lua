--- Creates the objects that parse, cache, preload and choose TLS certificates.
-- The daemon pushes two kinds of objects into shared memory: "sni" maps a hostname to the ID of a certificate, and "cert" is the
-- certificate with its key. During a handshake, a worker looks up both, has OpenSSL parse the certificate, and caches the result.
local ffi = require "ffi"
local ssl = require "ngx.ssl"

local certificate = require "headgate.listener.certificate"
local config = require "headgate.init.config"
local core = require "headgate.init.parts.core"
local filter_counters = require "headgate.telemetry.filter_counters"
local lru_cache = require "headgate.listener.lru_cache"
local preload = require "headgate.listener.preload"
local private_key = require "headgate.ffi.private_key"
local reason_list = require "headgate.telemetry.reason_list"

local ngx = ngx
local state = core.state
local has_host = core.has_host

-- How many parsed certificates a worker caches. Each takes 10 KiB (ECDSA) to 30 KiB (an RSA chain) in each of up to 64 workers. On the
-- other hand, a cache miss makes a full handshake 2.6 times as expensive.
local CACHE_CAPACITY = 1024

--- OpenSSL counts the references of open connections itself.
local function free_certificate(parsed)
    local chain, key = parsed.chain, parsed.key
    parsed.chain, parsed.key = nil, nil
    if chain then
        -- ffi.gc(x, nil) removes the finalizer, so that the garbage collector does not free the object a second time.
        ffi.C.ngx_http_lua_ffi_free_cert(ffi.gc(chain, nil))
        ffi.C.ngx_http_lua_ffi_free_priv_key(ffi.gc(key, nil))
    end
end

-- A worker has two caches of certificates, both by ID. version_cache knows the current version number of each pushed "cert" object.
local version_cache = state:kind("cert", certificate.build_certificate)
-- parsed_cache holds the certificates that OpenSSL has parsed, and calls the function below for each one that it removes. `id` is nil if a
-- newer version has merely replaced the certificate. Otherwise the certificate is gone, and version_cache must forget it too.
local parsed_cache = lru_cache.new(CACHE_CAPACITY, function(parsed, id)
    free_certificate(parsed)
    if id then
        version_cache:forget(id)
    end
end)

local handshake_counters = {}
for reason in pairs(reason_list.handshakes) do
    handshake_counters[reason] =
        filter_counters.new(ngx.shared.headgate_metrics, "tls_failures_total", reason)
end

local function reject(reason)
    handshake_counters[reason]()
    return ngx.exit(ngx.ERROR)
end

local set_host_certificate, get_parsed_certificate = certificate.new({
    ssl = ssl, state = state, settings = core.settings, report = core.report,
    sni = state:kind("sni", certificate.build_sni),
    certificates = version_cache, reject = reject,
    -- Report whether a virtual host exists. `suffix` is "", unless the client has connected to the separate address of an Ingress class.
    -- The hosts of the class "internal", for example, have keys such as "shop.test/@internal". A client must not select such a host by
    -- sending the whole key as `name`, so a name with a slash never matches.
    has_host = function(name, suffix)
        return not name:find("/", 1, true) and has_host(name .. suffix)
    end,
    cache = parsed_cache,
    log = function(...) ngx.log(ngx.ERR, ...) end,
})

local preloader = preload.new({
    meta = core.meta, parsed = get_parsed_certificate, cache = parsed_cache,
    warm_key = private_key.warm,
    later = core.timers.later,
    exiting = ngx.worker.exiting,
    sleep = function(seconds) ngx.sleep(seconds) end,
    now = function()
        ngx.update_time() -- nginx's cached clock stands still while Lua code runs
        return core.now()
    end,
})

-- On a reload, parse the certificates in the master process, while the old workers keep serving. Do not do that at the first start, because
-- clients would have to wait.
if config.load > 1 then
    preloader.in_master()
end

return {
    of_host = set_host_certificate,
    parsed = get_parsed_certificate,
    reject = reject,
    preloader = preloader,
}
