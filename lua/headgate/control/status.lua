--- Two endpoints of the proxy's control API. GET /v1/state returns the status of nginx, including the configuration revision
-- that each worker uses. GET /v1/keys lists the stored configuration objects.
local KINDS = require("headgate.control.apply").KINDS -- the set of the kinds of objects, such as "host"
local checksum = require "headgate.control.checksum"
local crashes = require "headgate.control.crashes"
local json = require "headgate.control.json"
local report = require "headgate.control.report"
local schema = require "headgate.control.schema"

local concat, match, sub = table.concat, string.match, string.sub

local _M = {}

local KEYS_PER_WRITE = 1000
local ALL_KEYS = 0 -- tells get_keys() not to limit the number of keys

--- Create the handlers.
-- @tparam table deps
--   ngx: the nginx API
--   dict, meta: the shared dicts for the configuration and for its metadata
--   config: the settings from nginx.conf
--   state: this worker's view of the configuration; refresh() returns the current revision
--   encode, decode: the JSON codec
--   now: returns monotonic seconds
--   siblings: returns a function(pid) that reports whether a worker is alive, and whether that result is certain
--   master_pid: returns the PID of nginx's master process
--   nginx_version: the version to report
-- @tparam table reply its function answer(status, body) sends a JSON response
-- @treturn function the handler of GET /v1/state
-- @treturn function the handler of GET /v1/keys
function _M.new(deps, reply)
    local ngx, dict, meta, encode = deps.ngx, deps.dict, deps.meta, deps.encode
    local send_json = reply.answer

    --- Decide whether to list a worker. A worker that certainly exists and is not shutting down is listed even if its report is old,
    -- so that the daemon can see that it hangs.
    local function is_listed(worker, now, is_alive)
        local alive, certain = is_alive(worker.pid)
        if not alive then
            return false
        end
        -- `worker` is the worker's last report: `at` is the time when it was written, and `leaving` is true during shutdown.
        if certain and not worker.leaving then
            return true
        end
        return now - worker.at <= report.KEEP_SECONDS
    end

    -- Return the workers' reports, which are stored under "w/<pid>", as a JSON array. Delete obsolete reports.
    local function encode_workers()
        local list = {}
        local now = deps.now()
        local is_alive = deps.siblings()
        for _, key in ipairs(meta:get_keys(ALL_KEYS)) do
            local worker = sub(key, 1, 2) == "w/" and deps.decode(meta:get(key) or "")
            if worker and is_listed(worker, now, is_alive) then
                list[#list + 1] = worker
            elseif worker then
                meta:delete(key)
            end
        end
        table.sort(list, function(a, b) return a.pid < b.pid end)
        for i, worker in ipairs(list) do
            local object = encode({
                pid = worker.pid, generation = worker.generation, revision = worker.revision,
                seenMs = math.max(0, math.floor((now - worker.at) * 1000)), leaving = worker.leaving,
                failingTasks = worker.failing_tasks,
            })
            -- json.with() appends a member to an encoded object. The normal encoder would write an empty list as {}.
            list[i] = json.with(object, "errors", json.list(worker.errors or {}, encode))
        end
        return json.list(list)
    end

    local function get_state()
        local crash_count, last_crash_ms = crashes.read(meta, deps.now())
        local object = encode({
            -- `boot` is a random ID that changes when the configuration dict is recreated. `generation` is the version of nginx.conf.
            boot = meta:get("boot"), schema = schema.NUMBER, luaBuild = deps.config.build,
            generation = deps.config.generation, listeners = deps.config.listeners,
            revision = deps.state:refresh(), checksum = checksum.read(dict, meta),
            nginxVersion = deps.nginx_version, masterPid = deps.master_pid(),
            dict = { capacity = dict:capacity(), free = dict:free_space() },
            pusher = meta:get("pusher") or "", -- the ID of the process that sent the last update
            -- Tell the daemon that it may send large access checks as separate objects. Release 0.3 does not support that.
            storedChecks = true,
            workerCrashes = crash_count, lastCrashMs = last_crash_ms,
        })
        -- "loaded" is JSON that says whether nginx restored its configuration from disk when it started.
        object = json.with(object, "loaded", meta:get("loaded") or "{}")
        return send_json(200, json.with(object, "workers", encode_workers()))
    end

    -- Format a line of GET /v1/keys. An object has two entries in the dict. Its content is under "body/<hash>", which is listed as it is.
    -- Its name, such as "host/shop.test", maps to that hash, and is listed as "host/shop.test <hash>". Other keys give "".
    local function key_line(key)
        local kind = match(key, "^(%l+)/")
        if kind == "body" then
            return key .. "\n"
        end
        local hash = KINDS[kind] and dict:get(key)
        if not hash then
            return ""
        end
        return key .. " " .. hash .. "\n"
    end

    local function get_keys()
        ngx.header["Content-Type"] = "text/plain"
        local keys = dict:get_keys(ALL_KEYS)
        for from = 1, #keys, KEYS_PER_WRITE do
            local lines = {}
            for i = from, math.min(from + KEYS_PER_WRITE - 1, #keys) do
                lines[#lines + 1] = key_line(keys[i])
            end
            ngx.print(concat(lines))
            ngx.flush(true) -- wait until the lines are sent
        end
    end

    return get_state, get_keys
end

return _M
