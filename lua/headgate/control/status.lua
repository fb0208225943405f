--- Two endpoints of the proxy's control API. GET /v1/state returns the status of nginx, including the configuration revision
-- that each worker uses. GET /v1/keys lists the stored configuration objects.
local KINDS = require("headgate.control.apply").KINDS
local checksum = require "headgate.control.checksum"
local crashes = require "headgate.control.crashes"
local json = require "headgate.control.json"
local report = require "headgate.control.report"
local schema = require "headgate.control.schema"

local concat, match, sub = table.concat, string.match, string.sub

local _M = {}

local KEYS_PER_WRITE = 1000
local ALL_KEYS = 0
-- Each worker regularly writes a JSON report on itself to the shared dict `meta`, under this prefix and its PID.
local WORKER_KEY_PREFIX = "w/"

local function index_class_addresses(port_index)
    local class_by_address = {}
    for _, class in ipairs(port_index.classes or {}) do
        for _, address in ipairs(class.addresses) do
            class_by_address[address] = class.name
        end
    end
    return class_by_address
end

function _M.new(deps, http)
    local ngx, dict, meta, encode = deps.ngx, deps.dict, deps.meta, deps.encode

    local function is_obsolete(worker, now, check_liveness)
        local alive, confirmed = check_liveness(worker.pid)
        if not alive then
            return true
        end
        local is_shutting_down = worker.leaving
        if confirmed and not is_shutting_down then
            return false -- keep even an old report, because its age shows the daemon that the worker hangs
        end
        -- The worker is shutting down, or is only assumed to be alive. It counts as gone once it stops reporting.
        local report_age = now - worker.at
        return report_age > report.KEEP_SECONDS
    end

    local function collect_workers(now)
        local workers = {}
        local check_liveness = deps.new_liveness_check()
        for _, key in ipairs(meta:get_keys(ALL_KEYS)) do
            local is_worker_key = sub(key, 1, #WORKER_KEY_PREFIX) == WORKER_KEY_PREFIX
            local worker = is_worker_key and deps.decode(meta:get(key) or "")
            if worker and is_obsolete(worker, now, check_liveness) then
                meta:delete(key)
            elseif worker then
                workers[#workers + 1] = worker
            end
        end
        table.sort(workers, function(a, b) return a.pid < b.pid end)
        return workers
    end

    local function encode_worker(worker, now)
        local report_age_ms = math.max(0, math.floor((now - worker.at) * 1000))
        local worker_json = encode({
            pid = worker.pid,
            generation = worker.generation,
            revision = worker.revision,
            seenMs = report_age_ms,
            leaving = worker.leaving,
            failingTasks = worker.failing_tasks,
        })
        -- encode() would write an empty list as {}, so the errors are encoded separately.
        return json.with(worker_json, "errors", json.list(worker.errors or {}, encode))
    end

    local function encode_workers()
        local now = deps.now()
        return json.list(collect_workers(now), function(worker) return encode_worker(worker, now) end)
    end

    local class_addresses
    local function read_classes()
        class_addresses = class_addresses or deps.state:kind("setting", index_class_addresses)
        return class_addresses:get("ports", deps.state:stamp()) or {}
    end

    local function get_state()
        local crash_count, last_crash_ms = crashes.read(meta, deps.now())
        local status_json = encode({
            boot = meta:get("boot"), -- a random ID that changes when the configuration dict is recreated
            schema = schema.NUMBER,
            luaBuild = deps.config.build,
            generation = deps.config.generation,
            listeners = deps.config.listeners,
            revision = deps.state:refresh(),
            checksum = checksum.read(dict, meta), -- lets the daemon compare the stored configuration with its own copy
            nginxVersion = deps.nginx_version, masterPid = deps.master_pid(),
            dict = { capacity = dict:capacity(), free = dict:free_space() },
            pusher = meta:get("pusher") or "", -- the ID of the process that sent the last update
            classes = read_classes(),
            workerCrashes = crash_count, lastCrashMs = last_crash_ms,
        })
        -- "loaded" is JSON that says whether nginx restored its configuration from disk when it started.
        status_json = json.with(status_json, "loaded", meta:get("loaded") or "{}")
        return http.send_json(200, json.with(status_json, "workers", encode_workers()))
    end

    -- Each object has two keys in the dict:
    --   "body/<hash>"     holds the object's content, and is listed unchanged
    --   "host/shop.test"  is the object's name. It holds the hash, and is listed as "host/shop.test <hash>".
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
            ngx.flush(true)
        end
    end

    return get_state, get_keys
end

return _M
