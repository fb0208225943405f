--- A fake nginx and PDK for filters that depend on time and on earlier requests.
local ffi = require "ffi"
local stores = require "spec.support.stores"

--- @treturn table pdk; also time: seconds of both clocks; counts: of metrics, by name; var; logged
return function()
    local pdk = { time = 1800000000, counts = {}, var = {}, builtin = {} }
    local digests = {}
    local n = 0
    local all_stores = stores.new()
    function pdk.store(kind, owner) return all_stores:open(kind, owner) end
    function pdk.now() return pdk.time end
    function pdk.get(name) return pdk.var[name] end
    function pdk.counter(name)
        return function() pdk.counts[name] = (pdk.counts[name] or 0) + 1 end
    end
    _G.ngx = {
        now = pdk.now, header = {},
        log = function(_, ...) pdk.logged = table.concat({ ... }) end,
        md5_bin = function(text)
            n = n + 1
            digests[text] = digests[text] or ffi.string(ffi.new("uint32_t[4]", n, n, n), 16)
            return digests[text]
        end,
    }
    return pdk
end
