--- The entry point of init_by_lua, and the only module that nginx.conf names. It prepares the
-- shared dicts and loads every module in the master, so that a worker that starts later runs the
-- same code. It sets the global `headgate`, whose functions are the phases (init/worker.lua).
local cjson = require "cjson.safe"

local boot = require "headgate.init.boot"
local compiler = require "headgate.init.compiler"
local config = require "headgate.init.config"
local group_sender = require "headgate.group.sender"
local load_number = require "headgate.init.load_number"
local loaded_files = require "headgate.control.loaded_files"
local metrics = require "headgate.telemetry.metrics"
local outbox = require "headgate.telemetry.outbox"
local random = require "headgate.ffi.random"
local schema = require "headgate.control.schema"

local function new_id()
    return (random.bytes(12):gsub(".", function(c) return string.format("%02x", c:byte()) end))
end

return function(o)
    if o.schema ~= schema.NUMBER then
        error("nginx.conf is of schema " .. o.schema .. ", the Lua files of " .. schema.NUMBER)
    end
    for name, value in pairs(o) do
        config[name] = value
    end
    config.reserved = o.reserved and { host = o.reserved[1], namespace = o.reserved[2] }
    config.calls_socket = o.retry_socket and o.retry_socket:gsub("[^/]+$", "calls.sock")
    config.countries = o.state_log and o.state_log:gsub("[^/]+$", "countries")
    -- bodies/ is the folder of the state directory that the proxy's unit may write to.
    config.quota_folder = o.state_log and o.state_log:gsub("[^/]+$", "bodies/quotas")
    local sets = { "profiles", "streaming", "own_headers", "streamed_copies", "wide_copies" }
    for _, set in ipairs(sets) do
        config[set] = {}
        for _, name in ipairs(o[set] or {}) do
            config[set][name] = true
        end
    end
    config.authorities = {}
    for _, pair in ipairs(o.authorities or {}) do
        local host, authority = pair:match("^(.*)=(.*)$")
        config.authorities[host] = authority
    end
    assert(boot.start({
        dict = ngx.shared.headgate_state, meta = ngx.shared.headgate_meta,
        state_log = o.state_log, open = io.open, crc32 = ngx.crc32_long,
        new_id = new_id, encode = cjson.encode,
    }))
    metrics.prepare(ngx.shared.headgate_metrics)
    if o.tracing then
        outbox.prepare(ngx.shared.headgate_traces)
    end
    if ngx.shared.headgate_group then
        group_sender.prepare(ngx.shared.headgate_group)
    end
    config.load = load_number.number(ngx.shared.headgate_meta)
    compiler.configure()
    -- LuaJIT compiles the read of a global, but not the require that each phase would begin with
    -- (require alone was 2 % of a request).
    _G.headgate = require "headgate.init.worker"
    loaded_files.record(ngx.crc32_long)
end
