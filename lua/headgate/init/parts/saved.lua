--- Creates the state that workers keep in files. All fields are nil in an nginx without a state directory.
local config = require "headgate.init.config"
local core = require "headgate.init.parts.core"
local expired_files = require "headgate.shared.expired_files"
local glob = require "headgate.ffi.glob"
local logout = require "headgate.filter.authenticate.oidc.logout"
local quota_files = require "headgate.shared.quota_files"
local saved_bindings = require "headgate.shared.saved_bindings"
local saved_logouts = require "headgate.shared.saved_logouts"

if not config.saved_folder then
    return {}
end

local shared = ngx.shared
local logout_files = quota_files.new(config.saved_folder .. "/logouts")
local binding_files = quota_files.new(config.bindings_folder)

local logouts = saved_logouts.new({
    files = logout_files, entries = shared.headgate_store, index = shared.headgate_store_index, is_logout = logout.is_revocation_key,
    md5 = ngx.md5_bin, wall_clock = ngx.now, yield = core.yield, log = function(...) ngx.log(ngx.ERR, ...) end,
})
core.stores:extend("logouts", logouts.extend)

local bindings = saved_bindings.new({ files = binding_files, md5 = ngx.md5_bin, crc32 = ngx.crc32_short, wall_clock = ngx.now })

local sweeps = {}
for i, files in ipairs({ core.quota_files, logout_files, binding_files }) do
    sweeps[i] = expired_files.new(files, { dict = shared.headgate_peers, now = core.now, wall_clock = ngx.now, yield = core.yield })
end

--- Without a cache in nginx.conf, nginx removes none of its files. A later cache cannot reach them, because it starts with new keys.
local function remove_unused_cache()
    local is_for_explain = config.listeners == 0 -- that nginx never has a cache
    if config.cache_folder or is_for_explain then
        return
    end
    for _, folder in ipairs(glob(config.saved_folder .. "/cache[0-9][0-9]")) do
        for _, path in ipairs(glob(folder .. "/*")) do
            if ngx.worker.exiting() then -- the next nginx.conf may have a cache again
                return
            end
            os.remove(path)
            core.yield()
        end
    end
end

return {
    bindings = bindings,
    catch_up = logouts.catch_up,
    remove_unused_cache = remove_unused_cache,
    remove_expired = function()
        remove_unused_cache()
        for _, sweep in ipairs(sweeps) do
            sweep()
        end
    end,
}
