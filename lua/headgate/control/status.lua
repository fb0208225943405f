--- GET /v1/state and /v1/keys: what the proxy holds, and which revision its workers use.
local KINDS = require("headgate.control.apply").KINDS
local checksum = require "headgate.control.checksum"
local crashes = require "headgate.control.crashes"
local json = require "headgate.control.json"
local report = require "headgate.control.report"
local schema = require "headgate.control.schema"

local concat, match, sub = table.concat, string.match, string.sub

local _M = {}

local KEYS_A_WRITE = 1000

--- @tparam table o as of control/api.lua
-- @tparam table reply answer
-- @treturn function of GET /v1/state
-- @treturn function of GET /v1/keys
function _M.new(o, reply)
    local ngx, dict, meta, encode = o.ngx, o.dict, o.meta, o.encode
    local answer = reply.answer

    --- A worker that hangs stays in the list, with the age of its last report.
    local function is_listed(w, now, there)
        local alive, certain = there(w.pid)
        return alive and (certain and not w.leaving or now - w.at <= report.KEEP_SECONDS)
    end

    local function workers()
        local list, now, there = {}, o.now(), o.siblings()
        for _, key in ipairs(meta:get_keys(0)) do
            local w = sub(key, 1, 2) == "w/" and o.decode(meta:get(key) or "")
            if w and is_listed(w, now, there) then
                list[#list + 1] = w
            elseif w then
                meta:delete(key)
            end
        end
        table.sort(list, function(a, b) return a.pid < b.pid end)
        for i, w in ipairs(list) do
            local head = encode({
                pid = w.pid, generation = w.generation, revision = w.revision,
                seenMs = math.max(0, math.floor((now - w.at) * 1000)), leaving = w.leaving,
                failingTasks = w.failing_tasks,
            })
            list[i] = json.with(head, "errors", json.list(w.errors or {}, encode))
        end
        return json.list(list)
    end

    local function get_state()
        local crash_count, last_crash_ms = crashes.read(meta, o.now())
        local head = encode({
            boot = meta:get("boot"), schema = schema.NUMBER, luaBuild = o.config.build,
            generation = o.config.generation, listeners = o.config.listeners,
            revision = o.state:refresh(), checksum = checksum.read(dict, meta),
            nginxVersion = o.nginx_version, masterPid = o.master_pid(),
            dict = { capacity = dict:capacity(), free = dict:free_space() },
            pusher = meta:get("pusher") or "",
            storedChecks = true,
            workerCrashes = crash_count, lastCrashMs = last_crash_ms,
        })
        head = json.with(head, "loaded", meta:get("loaded") or "{}")
        return answer(200, json.with(head, "workers", workers()))
    end

    local function key_line(key)
        local kind = match(key, "^(%l+)/")
        if kind == "body" then
            return key .. "\n"
        end
        local hash = KINDS[kind] and dict:get(key)
        return hash and key .. " " .. hash .. "\n" or ""
    end

    local function get_keys()
        ngx.header["Content-Type"] = "text/plain"
        local keys = dict:get_keys(0)
        for from = 1, #keys, KEYS_A_WRITE do
            local lines = {}
            for i = from, math.min(from + KEYS_A_WRITE - 1, #keys) do
                lines[#lines + 1] = key_line(keys[i])
            end
            ngx.print(concat(lines))
            ngx.flush(true)
        end
    end

    return get_state, get_keys
end

return _M
