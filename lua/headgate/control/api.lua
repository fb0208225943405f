--- The HTTP API through which the daemon configures and inspects nginx (docs/design/data-plane.md). It listens on a Unix socket.
-- Request bodies contain private keys and certificates, so they are never logged or echoed.
local acme = require "headgate.listener.acme"
local client_samples = require "headgate.telemetry.client_samples"
local echo = require "headgate.control.echo"
local group = require "headgate.control.group"
local json = require "headgate.control.json"
local health_path = require "headgate.control.health_path"
local loaded_files = require "headgate.control.loaded_files"
local outbox = require "headgate.telemetry.outbox"
local plugin_code = require "headgate.filter.plugins.code"
local push = require "headgate.control.push"
local stall = require "headgate.control.stall"
local status_handlers = require "headgate.control.status"
local traffic = require "headgate.telemetry.traffic"
local upstream_handlers = require "headgate.control.upstreams"
local whole_number = require "headgate.control.whole_number"
local respond = require "headgate.http.respond"

local _M = {}

local REGEXES_PER_YIELD = 100
local MAX_PLUGIN_ERROR_BYTES = 500
local MAX_STALL_MEASUREMENT_MS = 60000
-- The error code for any malformed request. It is named after the most typical case, an invalid record in a configuration update.
local MALFORMED_REQUEST = "record"

function _M.new(deps)
    local ngx, config_dict, meta, encode = deps.ngx, deps.dict, deps.meta, deps.encode

    local function send_json(status, value)
        local body = type(value) == "table" and encode(value) or value
        ngx.status = status
        ngx.header["Content-Type"] = "application/json"
        ngx.header["Content-Length"] = #body
        ngx.print(body)
    end

    local function send_error(status, error_code, fields)
        fields = fields or {}
        fields.error = error_code
        fields.revision = meta:get("revision") or 0
        return send_json(status, fields)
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
        local patterns = deps.decode(read_body() or "")
        if type(patterns) ~= "table" then
            return send_error(400, MALFORMED_REQUEST, { message = "send a JSON list of patterns" })
        end
        local errors = {}
        for i, pattern in ipairs(patterns) do
            if type(pattern) ~= "string" then
                return send_error(400, MALFORMED_REQUEST, { message = "send a JSON list of patterns" })
            end
            -- The flags mean anchored, case-insensitive and JIT-compiled.
            -- Omit the "o" flag, so that validation does not fill the cache of compiled regexes.
            local _, _, err = ngx.re.find("", pattern, "aij")
            errors[i] = err and encode(err) or "null"
            if i % REGEXES_PER_YIELD == 0 then
                deps.yield()
            end
        end
        return send_json(200, json.list(errors))
    end

    --- Validate a plugin by loading it, without installing it. The "verdict" in the response is the error, or "" if there is none.
    local function post_plugin()
        local plugin = deps.decode(read_body() or "")
        local has_name_and_source = type(plugin) == "table" and type(plugin.name) == "string" and type(plugin.source) == "string"
        if not has_name_and_source or type(plugin.hooks) ~= "table" then
            return send_error(400, MALFORMED_REQUEST, { message = "send name, source and hooks as JSON" })
        end
        local _, err = plugin_code.load(plugin)
        local verdict = ""
        if err then
            verdict = err:sub(1, MAX_PLUGIN_ERROR_BYTES):gsub("%c", " ")
        end
        return send_json(200, { verdict = verdict })
    end

    local function get_stalls()
        local ms = whole_number(ngx.req.get_uri_args().ms)
        if not ms or ms < 1 or ms > MAX_STALL_MEASUREMENT_MS then
            return send_error(400, MALFORMED_REQUEST, {
                message = "write ?ms=N with N from 1 to " .. MAX_STALL_MEASUREMENT_MS,
            })
        end
        local stalls = stall.measure(ms, ngx.sleep, stall.CLOCKS)
        stalls.pid = ngx.worker.pid()
        return send_json(200, stalls)
    end

    local function get_cluster()
        local name = ngx.req.get_uri_args().name
        if type(name) ~= "string" then
            return send_error(400, MALFORMED_REQUEST, { message = "write ?name=CLUSTER" })
        end
        return send_json(200, deps.cluster_activity:report(name))
    end

    local http = { send_json = send_json, send_error = send_error, read_body = read_body }
    local get_state, get_keys = status_handlers.new(deps, http)
    local get_peers, get_metrics = upstream_handlers.new(deps, http)
    local handlers = {
        ["GET /v1/state"] = get_state,
        ["PUT /v1/state"] = push.new(deps, http),
        ["GET /v1/keys"] = get_keys,
        ["GET /v1/echo"] = echo.new(deps), -- a liveness probe
        ["POST /v1/regex"] = post_regex,
        ["GET /v1/peers"] = get_peers,
        ["GET /v1/metrics"] = get_metrics,
        ["POST /v1/plugin"] = post_plugin,
        ["GET /v1/stalls"] = get_stalls,
        ["PUT /v1/challenges"] = acme.handler(deps, http),
        ["PUT /v1/health-path"] = health_path.handler(deps, http),
        ["GET /v1/resources"] = function() return send_json(200, deps.resources()) end,
        ["GET /v1/files"] = function() return send_json(200, loaded_files.report(deps.changed_authorities())) end,
        ["GET /v1/cluster"] = get_cluster,
        -- Each of these calls returns the entries of a queue and removes them from it, which is why the method is POST.
        ["POST /v1/traffic/2"] = outbox.handler(ngx, deps.traffic, traffic.QUEUE_KEY),
        ["POST /v1/clients/1"] = outbox.handler(ngx, deps.traffic, client_samples.QUEUE_KEY),
        ["POST /v1/failures"] = outbox.handler(ngx, deps.failures),
        ["POST /v1/traces"] = outbox.handler(ngx, deps.traces),
    }
    if deps.group then
        -- These calls replicate state between edge hosts. POST returns and removes this host's recent changes. PUT delivers another host's
        -- changes. GET returns the state for a host that must catch up.
        handlers["POST /v1/group"] = outbox.handler(ngx, deps.group.dict)
        handlers["PUT /v1/group"], handlers["GET /v1/group"] = group.new(deps, http)
    end

    -- A reload can replace the configuration dict, for example with a larger one, while the old workers keep the old dict.
    -- Each configuration dict stores its own random ID under the key "boot". Under the same key, `meta` stores the ID of the newest dict.
    local function has_outdated_config_dict()
        return config_dict:get("boot") ~= meta:get("boot")
    end

    return function()
        respond.ignore_preconditions(ngx)
        -- During a reload, the old workers still accept connections for a moment. The daemon must retry until it reaches a new worker.
        if deps.retired() or has_outdated_config_dict() then
            return send_error(503, "exiting", { message = "an old worker answered; ask again" })
        end
        local handler = handlers[ngx.req.get_method() .. " " .. ngx.var.uri]
        if not handler then
            return send_error(404, "unknown", { message = "no such call" })
        end
        return handler()
    end
end

return _M
