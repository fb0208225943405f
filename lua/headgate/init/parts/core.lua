--- Creates the objects that the rest of the proxy depends on: the clock, the configuration that the daemon has
-- pushed, the counters that all workers share, and access to the current request.
local cjson = require "cjson.safe"
local ffi = require "ffi"
local base = require "resty.core.base"
require "resty.core.request" -- declares the C functions that header_list.lua and query.lua call

local cleanups = require "headgate.shared.cleanups"
local address_list = require "headgate.http.address_list"
local config = require "headgate.init.config"
local group_quotas = require "headgate.group.quotas"
local group_sender = require "headgate.group.sender"
local handover = require "headgate.route.handover"
local header_list = require "headgate.ffi.header_list"
local known_headers = require "headgate.ffi.known_headers"
local load_number = require "headgate.init.load_number"
local pdk = require "headgate.pdk.services"
local quota_files = require "headgate.shared.quota_files"
local report = require "headgate.control.report"
local request_fields = require "headgate.ffi.request_fields"
local shared_counters = require "headgate.shared.counters"
local state = require "headgate.shared.state"
local timers = require "headgate.shared.timers"
local variable = require "headgate.ffi.variable"

local ngx = ngx

local config_dict = ngx.shared.headgate_state
local meta_dict = ngx.shared.headgate_meta -- entries that must never be evicted, such as the configuration's revision and worker reports

pcall(ffi.cdef, "extern volatile uintptr_t ngx_current_msec;")

--- Return nginx's monotonic timer clock in seconds. It is the same in all workers.
local function monotonic_now()
    return tonumber(ffi.C.ngx_current_msec) / 1000
end

--- Let other requests run. The sleep is not 0, because nginx without OpenResty's patches logs a warning for each sleep of 0.
local function yield()
    ngx.sleep(0.001)
end

local worker_timers = timers.new({ at = ngx.timer.at, now = monotonic_now })
local worker_report = report.new({
    meta = meta_dict, now = monotonic_now, encode = cjson.encode,
    leaving = function() return ngx.worker.exiting() end,
})
-- The counters that all workers share, for example of requests in flight. Their values live in an mmap region, and not in a shared dict.
-- The dict headgate_peers records which counter belongs to which key. meta_dict, which never loses an entry, holds the region's address,
-- so that the workers find the same counters after a reload.
local counters = assert(shared_counters.open({
    dict = ngx.shared.headgate_peers, lossless_dict = meta_dict, now = monotonic_now, random = math.random,
}))
local pushed_state = state.new({
    dict = config_dict, meta = meta_dict, counters = counters, decode = cjson.decode, report = worker_report,
    yield = yield,
})
-- A "setting" is any pushed object that routes refer to by name.
local settings = pushed_state:kind("setting", function(decoded) return decoded end)
local client_lists = pushed_state:kind("setting", address_list.build)

local function has_host(name)
    return config_dict:get("host/" .. name) ~= nil
end

--- Report whether this worker is exiting, or has been replaced by a reload, which may be before nginx tells it to exit.
local function is_worker_retired()
    return ngx.worker.exiting() or load_number.is_superseded(meta_dict, config.load)
end

local variables = variable.open({
    var = ngx.var, get_request = base.get_request, nginx = ffi.C,
    allocate = request_fields.allocate,
})
local get_variable = variables.get
local request_handover = handover.new({ get_request = base.get_request, set_log_variable = config.logs_route and variables.set })
local headers = header_list.new({ get_request = base.get_request, nginx = ffi.C })

--- The local variable avoids a tail call, which LuaJIT cannot compile.
local function response_status()
    local status = ffi.C.ngx_http_lua_ffi_get_resp_status(base.get_request())
    return status
end

local quota_counter_files = config.saved_folder and quota_files.new(config.saved_folder .. "/quotas")
-- This is nil if there is nothing to replicate to other hosts.
local replication_sender = ngx.shared.headgate_group and group_sender.new({
    dict = ngx.shared.headgate_group, later = worker_timers.later, now = ngx.now,
    quotas = quota_counter_files and group_quotas.new(quota_counter_files, ngx.md5_bin),
})

return {
    dict = config_dict,
    meta = meta_dict,
    now = monotonic_now,
    yield = yield,
    timers = worker_timers,
    cleanups = cleanups.new(request_handover.place),
    report = worker_report,
    counters = counters,
    state = pushed_state,
    stores = pdk.new_stores(ngx, counters),
    settings = settings,
    client_lists = client_lists,
    variables = variables,
    get = get_variable,
    handover = request_handover,
    headers = headers,
    known_headers = known_headers.new({ get_request = base.get_request, find = headers.find, clear_header = ngx.req.clear_header }),
    status = response_status,
    retired = is_worker_retired,
    has_host = has_host,
    group = replication_sender,
    quota_files = quota_counter_files,
}
