--- Creates the objects that every other part needs: the clock, the state that the daemon has
-- pushed, the counters that all workers share, and access to the current request.
local cjson = require "cjson.safe"
local ffi = require "ffi"
local base = require "resty.core.base"
require "resty.core.request" -- for header_list.lua and query.lua

local cleanups = require "headgate.shared.cleanups"
local clients = require "headgate.http.address_list"
local config = require "headgate.init.config"
local group_quotas = require "headgate.group.quotas"
local group_sender = require "headgate.group.sender"
local handover = require "headgate.route.handover"
local header_list = require "headgate.ffi.header_list"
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

local dict = ngx.shared.headgate_state
local meta = ngx.shared.headgate_meta

pcall(ffi.cdef, "extern volatile uintptr_t ngx_current_msec;")

--- Seconds of the monotonic clock of nginx's timers, which is the same in all workers.
local function steady()
    return tonumber(ffi.C.ngx_current_msec) / 1000
end

--- Let others run. nginx without OpenResty's patches warns of a sleep of 0 each time.
local function pause()
    ngx.sleep(0.001)
end

local own_timers = timers.new({ at = ngx.timer.at, now = steady })
local own_report = report.new({
    meta = meta, now = steady, encode = cjson.encode,
    leaving = function() return ngx.worker.exiting() end,
})
local own_counters = assert(shared_counters.open({
    dict = ngx.shared.headgate_peers, home = meta, now = steady, random = math.random,
}))
local view = state.new({
    dict = dict, meta = meta, counters = own_counters, decode = cjson.decode, report = own_report,
    yield = pause,
})
local settings = view:kind("setting", function(decoded) return decoded end)
local client_lists = view:kind("setting", clients.build)

local function has_host(name)
    return dict:get("host/" .. name) ~= nil
end

--- Is a later load of the configuration in force?
local function retired()
    return ngx.worker.exiting() or load_number.over(meta, config.load)
end

local variables = variable.open({
    var = ngx.var, get_request = base.get_request, nginx = ffi.C,
    allocate = request_fields.allocate,
})
local get = variables.get
local handed = handover.new({ get_request = base.get_request })
local headers = header_list.new({ get_request = base.get_request, nginx = ffi.C })

--- The status of the answer, as ngx.status gives it, read as variable.lua reads.
local function status_now()
    local status = ffi.C.ngx_http_lua_ffi_get_resp_status(base.get_request())
    return status
end

local own_quotas = config.quota_folder and quota_files.new(config.quota_folder)
local group = ngx.shared.headgate_group and group_sender.new({
    dict = ngx.shared.headgate_group, later = own_timers.later, now = ngx.now,
    quotas = own_quotas and group_quotas.new(own_quotas, ngx.md5_bin),
})

return {
    dict = dict,
    meta = meta,
    now = steady,
    yield = pause,
    timers = own_timers,
    cleanups = cleanups.new(handed.place),
    report = own_report,
    counters = own_counters,
    state = view,
    stores = pdk.new_stores(ngx, own_counters),
    settings = settings,
    client_lists = client_lists,
    variables = variables,
    get = get,
    handover = handed,
    headers = headers,
    status = status_now,
    retired = retired,
    has_host = has_host,
    group = group,
    quota_files = own_quotas,
}
