--- The control API (docs/internals/interfaces.md), on a unix socket. Keys and certificates pass
-- through it; nothing of a body is ever logged or sent back.
local acme = require "headgate.listener.acme"
local echo = require "headgate.control.echo"
local group = require "headgate.control.group"
local json = require "headgate.control.json"
local loaded_files = require "headgate.control.loaded_files"
local outbox = require "headgate.telemetry.outbox"
local plugin_code = require "headgate.filter.plugins.code"
local push = require "headgate.control.push"
local stall = require "headgate.control.stall"
local state = require "headgate.control.status"
local upstreams = require "headgate.control.upstreams"
local whole_number = require "headgate.control.whole_number"

local _M = {}

local REGEXES_PER_YIELD = 100
local LONGEST_VERDICT = 500
local LONGEST_STALLS = 60000 -- ms

--- Make the content handler.
-- @tparam table o ngx, dict, meta, config, encode, decode, upstreams, peers, state, master_pid,
--   now: monotonic seconds,
--   nginx_version; exposition: dict, dicts, get (see exposition.lua), connections: function() gives
--   its counted; retired: function() true when
--   this worker must not answer any more; siblings: function() gives function(pid), which says
--   whether there is such a worker; traffic, traces: see outbox.lua; group: see group.lua, or nil;
--   resources: function() gives the report of resources.lua; yield;
--   cluster_activity: see upstream/clusters/activity.lua
-- @treturn function
function _M.new(o)
    local ngx, dict, meta, encode = o.ngx, o.dict, o.meta, o.encode

    local function answer(status, value)
        local body = type(value) == "table" and encode(value) or value
        ngx.status = status
        ngx.header["Content-Type"] = "application/json"
        ngx.header["Content-Length"] = #body
        ngx.print(body)
    end

    local function refuse(status, reason, fields)
        fields = fields or {}
        fields.error = reason
        fields.revision = meta:get("revision") or 0
        return answer(status, fields)
    end

    local function read_body()
        ngx.req.read_body()
        local body = ngx.req.get_body_data()
        if not body and ngx.req.get_body_file() then
            return nil
        end
        return body or ""
    end

    local function post_regex()
        local patterns = o.decode(read_body() or "")
        if type(patterns) ~= "table" then
            return refuse(400, "record", { message = "send a JSON list of patterns" })
        end
        local errors = {}
        for i, pattern in ipairs(patterns) do
            if type(pattern) ~= "string" then
                return refuse(400, "record", { message = "send a JSON list of patterns" })
            end
            -- Without "o": what is only checked must not fill the cache of compiled regexes.
            local _, _, err = ngx.re.find("", pattern, "aij")
            errors[i] = err and encode(err) or "null"
            if i % REGEXES_PER_YIELD == 0 then
                o.yield()
            end
        end
        return answer(200, json.list(errors))
    end

    --- Load a plugin on trial, and forget it.
    local function post_plugin()
        local plugin = o.decode(read_body() or "")
        if type(plugin) ~= "table" or type(plugin.name) ~= "string"
            or type(plugin.source) ~= "string" or type(plugin.hooks) ~= "table" then
            return refuse(400, "record", { message = "send name, source and hooks as JSON" })
        end
        local _, err = plugin_code.load(plugin)
        return answer(200, { verdict = err and err:sub(1, LONGEST_VERDICT):gsub("%c", " ") or "" })
    end

    --- Watch this worker for some milliseconds (stall.lua).
    local function get_stalls()
        local ms = whole_number(ngx.req.get_uri_args().ms)
        if not ms or ms < 1 or ms > LONGEST_STALLS then
            return refuse(400, "record", {
                message = "write ?ms=N with N from 1 to " .. LONGEST_STALLS,
            })
        end
        local seen = stall.measure(ms, ngx.sleep, stall.CLOCKS)
        seen.pid = ngx.worker.pid()
        return answer(200, seen)
    end

    local function get_cluster()
        local name = ngx.req.get_uri_args().name
        if type(name) ~= "string" then
            return refuse(400, "record", { message = "write ?name=CLUSTER" })
        end
        return answer(200, o.cluster_activity:report(name))
    end

    local reply = { answer = answer, refuse = refuse, body = read_body }
    local get_state, get_keys = state.new(o, reply)
    local get_peers, get_metrics = upstreams.new(o, reply)
    local handlers = {
        ["GET /v1/state"] = get_state, ["PUT /v1/state"] = push.new(o, reply),
        ["GET /v1/keys"] = get_keys, ["GET /v1/echo"] = echo.new(o),
        ["POST /v1/regex"] = post_regex, ["GET /v1/peers"] = get_peers,
        ["GET /v1/metrics"] = get_metrics, ["POST /v1/plugin"] = post_plugin,
        ["GET /v1/stalls"] = get_stalls, ["PUT /v1/challenges"] = acme.handler(o, reply),
        ["GET /v1/resources"] = function() return answer(200, o.resources()) end,
        ["GET /v1/files"] = function() return answer(200, loaded_files.report()) end,
        ["GET /v1/cluster"] = get_cluster,
        ["POST /v1/traffic"] = outbox.handler(ngx, o.traffic),
        ["POST /v1/failures"] = outbox.handler(ngx, o.failures),
        ["POST /v1/traces"] = outbox.handler(ngx, o.traces),
    }
    if o.group then
        handlers["POST /v1/group"] = outbox.handler(ngx, o.group.dict)
        handlers["PUT /v1/group"], handlers["GET /v1/group"] = group.new(o, reply)
    end

    return function()
        -- During a reload, old workers accept connections for a moment, and may hold an old dict.
        if o.retired() or dict:get("boot") ~= meta:get("boot") then
            return refuse(503, "exiting", { message = "an old worker answered; ask again" })
        end
        local handler = handlers[ngx.req.get_method() .. " " .. ngx.var.uri]
        if not handler then
            return refuse(404, "unknown", { message = "no such call" })
        end
        return handler()
    end
end

return _M
