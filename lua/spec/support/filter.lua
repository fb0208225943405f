--- Test support: runs a request through the real filters, such as CORS, on top of a fake nginx.
local filters = require "headgate.route.filters"
local fixture = require "spec.support.fixture"
local reasons = require "headgate.telemetry.reason"
local request = require "headgate.pdk.request"
local services = require "headgate.pdk.services"
local stores = require "spec.support.stores"

local function noop() end

package.loaded["ngx.semaphore"] = { new = function() return { wait = noop } end }

local function identity(text) return text end

local function fake_nginx(options, result)
    local function set_header(name, value) result.sent[name:lower()] = value end
    local shared = setmetatable({}, { __index = function(dicts, name)
        dicts[name] = fixture.dict()
        dicts[name].expire = noop
        dicts[name].set = dicts[name].safe_set
        return dicts[name]
    end })
    return {
        var = options.var, header = result.header, status = 200, shared = shared, socket = {},
        escape_uri = identity, unescape_uri = identity, decode_base64 = identity, log = noop,
        hmac_sha1 = function(_, text) return text end,
        send_headers = noop,
        print = function(body) result.body = body end,
        exit = function(status) result.status = status or ngx.status end,
        timer = {
            at = function(_, callback, ...)
                callback(false, ...)
                return true
            end,
        },
        req = {
            set_header = set_header, clear_header = function(name) set_header(name, nil) end,
            get_method = function() return options.var.request_method end, discard_body = noop,
            get_headers = function()
                local copy = {}
                for name, value in pairs(result.sent) do
                    copy[name] = value
                end
                return copy
            end,
        },
    }
end

--- Run a request, by default GET http://a.test/a/b from 192.0.2.1, on a route whose backend is "main".
-- @tparam table filter_configs the route's filter configuration by filter name, as the daemon sends it, for example { cors = {...} }
-- @tparam table|nil options
--   var: nginx variables
--   sent: the request headers that the client sends
--   header: the response headers that the backend sends
--   error: an error status from the backend, which runs the error hooks
--   objects: settings, upstreams and IP lists, by name
--   answer: the response to the filters' own HTTP calls
--   builtin: a fake of pdk.builtin, the part of the PDK that is for headgate's own filters
--   re: a fake of the regex functions
--   requests: how many requests to run; the default is 1
--   country: the client's country code
-- @treturn table the outcome of the last request
--   status, body, header: the response
--   sent: the request headers after the filters have changed them
--   backend: the backend that gets the request, or nil if none does
--   calls: the filters' own HTTP calls
--   var: the nginx variables
return function(filter_configs, options)
    options = options or {}
    local result = { sent = options.sent or {}, header = options.header or {}, calls = {} }
    options.var = setmetatable(options.var or {}, { __index = {
        host = "a.test", headgate_host = "a.test", request_method = "GET", request_uri = "/a/b",
        remote_addr = "192.0.2.1", binary_remote_addr = "\192\0\2\1", headgate_request_id = "1",
        hg_pool = "pool", hg_loop = "headgate", headgate_peer = "", uri = "/a/b",
    } })
    _G.ngx = fake_nginx(options, result)
    local objects = { get = function(_, name) return (options.objects or {})[name] end }
    local deps = {
        ngx = ngx,
        get = fixture.reader(options.var),
        body = function() return 0 end,
        now = function() return 1 end, random = function() return 0.5 end, re = options.re,
        settle_reason = function() return options.var.headgate_reason or "application-5xx" end,
        config = { streaming = {} },
        upstreams = objects,
        clients = objects,
        state = { stamp = noop, kind = function() return objects end },
        handover = fixture.handover(),
        counters = fixture.counters(),
        later = function(...) return ngx.timer.at(...) end,
        defer = identity,
        builtin = options.builtin or {}, country = function() return options.country end,
        append = function(out, name) out:put(options.var[name] or "") end,
        find_header = function(name)
            local value = result.sent[name]
            local count = value and 1 or 0
            return value, count
        end,
        header_list = function()
            local sent = {}
            for name, value in pairs(result.sent) do
                sent[#sent + 1] = { name, value }
            end
            return fixture.header_list(sent)
        end,
        response = {
            add = function(name, value) result.header[name] = value end,
            set = function(name, value) result.header[name] = value end,
            hide = function(name) result.header[name] = nil end,
            edit = function(edits) result.edits = edits end,
        },
    }
    deps.builtin.tries = deps.builtin.tries or {}
    deps.builtin.draw_backend = deps.random
    deps.stores = stores.new()
    function deps.send(_, call)
        result.calls[#result.calls + 1] = call
        return options.answer
    end
    local pdk = services.new(deps)
    local runner = filters.new({
        kinds = filters.load(pdk), metatable = request.metatable(deps), place = deps.handover.place,
        state = deps.state, exit = ngx.exit,
        report = { failed = function(_, _, message) error(message) end },
    })
    local fake_router = {
        ngx = ngx, clients = objects,
        answer = function(status, reason)
            reasons.set_if_error(ngx, status, reason)
            result.status = status
        end,
        set = function(name, value) options.var[name] = tostring(value) end,
        forward = function(_, _, _, _, _, _, r) result.backend = r.backend or "main" end,
        lack_backend = function()
            result.status = 503
            return true
        end,
        divert = function(_, upstream_id)
            result.backend = upstream_id
            return true
        end,
    }
    local route = {
        steps = filter_configs,
        backend = "main",
        made_by = { "Ingress", "n", "i", "s", "80" },
    }
    for _ = 1, options.requests or 1 do
        result.backend = nil
        local r = {
            host = { name = "a.test" }, route = route, path = fixture.text(options.var.uri),
            listener = "http", phase = fake_router,
        }
        runner.begin(r)
        runner.enter(r)
        runner.run()
        if options.error then
            runner.error(options.error)
        end
        runner.header()
        runner.log()
    end
    result.var = options.var
    return result
end
