--- The entry point of init_by_lua, and the only module that nginx.conf requires. It prepares the shared dicts and loads
-- every module in the master process, so that a worker that starts later runs the same code.
-- It sets the global `headgate`, which has one handler for each nginx phase (init/worker.lua).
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

return function(settings)
    if settings.schema ~= schema.NUMBER then
        error("nginx.conf has schema " .. settings.schema .. ", but the Lua files have schema " .. schema.NUMBER)
    end
    for name, value in pairs(settings) do
        config[name] = value
    end
    -- If the dashboard is published, its hostname is reserved for one namespace. nginx.conf passes the two as a list.
    config.reserved = settings.reserved and { host = settings.reserved[1], namespace = settings.reserved[2] }
    config.calls_socket = settings.retry_socket and settings.retry_socket:gsub("[^/]+$", "calls.sock")
    config.countries = settings.state_log and settings.state_log:gsub("[^/]+$", "countries")
    -- The workers' files go under bodies/, because the proxy's systemd unit may write to that part of the state directory.
    config.saved_folder = settings.state_log and settings.state_log:gsub("[^/]+$", "bodies")
    config.bindings_folder = settings.retry_socket and settings.retry_socket:match("^unix:(.*/)") .. "bindings"
    local sets = { "profiles", "streaming", "own_headers", "streamed_copies", "wide_copies" }
    for _, set in ipairs(sets) do
        config[set] = {}
        for _, name in ipairs(settings[set] or {}) do
            config[set][name] = true
        end
    end
    -- Each entry has the form "hostname=CA" and names the CA for the host's client certificates.
    config.authorities = {}
    for _, pair in ipairs(settings.authorities or {}) do
        local host, authority = pair:match("^(.*)=(.*)$")
        config.authorities[host] = authority
    end
    assert(boot.start({
        dict = ngx.shared.headgate_state, meta = ngx.shared.headgate_meta,
        state_log = settings.state_log, open = io.open, crc32 = ngx.crc32_long,
        new_id = new_id, encode = cjson.encode,
    }))
    -- Create the initial entries of the dicts for metrics, traces and replication to other hosts, before they can fill up.
    metrics.prepare(ngx.shared.headgate_metrics)
    if settings.tracing then
        outbox.prepare(ngx.shared.headgate_traces)
    end
    if ngx.shared.headgate_group then
        group_sender.prepare(ngx.shared.headgate_group)
    end
    -- Give this start or reload a new number. Old workers notice by that number that they have been replaced.
    config.load = load_number.allocate(ngx.shared.headgate_meta)
    compiler.configure()
    -- A global is faster than calling require in each phase: LuaJIT can compile the read of a global, but not require,
    -- which took 2% of a request's time.
    _G.headgate = require "headgate.init.worker"
    -- Record the checksums of the loaded libraries, so that the daemon can detect an update on disk.
    loaded_files.record(ngx.crc32_long)
end
