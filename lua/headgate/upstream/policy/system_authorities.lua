--- Loads the certificate authorities (CAs) that this host trusts. OpenSSL's default paths are not enough, because OpenResty brings its own
-- OpenSSL, whose folder of CAs is empty. So this module also reads the paths of the Linux distributions, as the daemon does.
local ffi = require "ffi"

local C = ffi.C

local _M = {}

pcall(ffi.cdef, [[
void *X509_STORE_new(void);
int X509_STORE_load_locations(void *store, const char *file, const char *folder);
const char *X509_get_default_cert_file(void);
const char *X509_get_default_cert_dir(void);
]])

local DISTRIBUTION_PATHS = {
    "/etc/ssl/certs/ca-certificates.crt", -- Debian and Ubuntu
    "/etc/pki/tls/certs/ca-bundle.crt", -- the RHEL family
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem", -- SUSE
    "/etc/ssl/cert.pem", -- Alpine
    "/etc/ssl/certs",
    "/etc/pki/tls/certs",
}

--- Add the CAs at `path` to the store. The path is a bundle (a file of PEM certificates), or a folder in the format of `openssl rehash`.
-- @tparam table seen the set of the contents of all bundles so far. Several paths usually lead to the same bundle. It is parsed only
--   once, because parsing blocks the worker.
-- @return true, or nil and an error
local function add(store, path, seen)
    local file, err = io.open(path)
    if not file then
        return nil, err
    end
    local bundle = file:read("*a") -- nil for a folder
    file:close()
    if not bundle then
        C.X509_STORE_load_locations(store, nil, path)
    elseif not seen[bundle] then
        if C.X509_STORE_load_locations(store, path, nil) ~= 1 then
            return nil, path .. " is not a bundle of PEM certificates"
        end
        seen[bundle] = true
    end
    return true
end

--- Load the CAs from all paths.
-- @tparam string extra_paths the daemon's SSL_CERT_FILE and SSL_CERT_DIR, separated by colons
-- @return a new X509_STORE
function _M.load(extra_paths)
    local store = C.X509_STORE_new()
    assert(store ~= nil, "out of memory")
    local seen = {}
    -- Each host has only some of these paths, so a missing one is not an error.
    add(store, ffi.string(C.X509_get_default_cert_file()), seen)
    add(store, ffi.string(C.X509_get_default_cert_dir()), seen)
    for _, path in ipairs(DISTRIBUTION_PATHS) do
        add(store, path, seen)
    end
    for path in extra_paths:gmatch("[^:]+") do
        local ok, err = add(store, path, seen)
        if not ok then
            ngx.log(ngx.WARN, "cannot load the authorities of SSL_CERT_FILE or SSL_CERT_DIR: ", err)
        end
    end
    return store
end

return _M
