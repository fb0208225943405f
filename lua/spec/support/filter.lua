--- Runs a request through the real list of filters, their runner and the PDK, in a fake nginx.
local filters = require "headgate.route.filters"
local fixture = require "spec.support.fixture"
local reasons = require "headgate.telemetry.reason"
local request = require "headgate.pdk.request"
local services = require "headgate.pdk.services"
local stores = require "spec.support.stores"

local function nothing() end

package.loaded["ngx.semaphore"] = { new = function() return { wait = nothing } end }

local function same(text) return text end

local function fake_nginx(o, seen)
    local function set_header(name, value) seen.sent[name:lower()] = value end
    local shared = setmetatable({}, { __index = function(all, name)
        all[name] = fixture.dict()
        all[name].expire, all[name].set = nothing, all[name].safe_set
        return all[name]
    end })
    return {
        var = o.var, header = seen.header, status = 200, shared = shared, socket = {},
        escape_uri = same, unescape_uri = same, decode_base64 = same, log = nothing,
        hmac_sha1 = function(_, text) return text end,
        print = function(body) seen.body = body end,
        exit = function(status) seen.status = status == nil and ngx.status or status end,
        timer = { at = function(_, f, ...) return f(false, ...) or true end },
        req = {
            set_header = set_header, clear_header = function(name) set_header(name, nil) end,
            get_method = function() return o.var.request_method end, discard_body = nothing,
            get_headers = function()
                local copy = {}
                for name, value in pairs(seen.sent) do
                    copy[name] = value
                end
                return copy
            end,
        },
    }
end

--- @tparam table steps as they are pushed
-- @tparam table|nil o var: variables of nginx; sent: headers of the request; header: those of the
--   peer's response; objects: pushed settings and upstreams by name; answer: of pdk.call; builtin;
--   error: the status that the peer answers with; requests: how many are sent; country
-- @treturn table what happened to the last request: status, body, header, sent, backend, calls
return function(steps, o)
    o = o or {}
    local seen = { sent = o.sent or {}, header = o.header or {}, calls = {} }
    o.var = setmetatable(o.var or {}, { __index = {
        host = "a.test", headgate_host = "a.test", request_method = "GET", request_uri = "/a/b",
        remote_addr = "192.0.2.1", binary_remote_addr = "\192\0\2\1", headgate_request_id = "1",
        hg_pool = "pool", hg_loop = "headgate", headgate_peer = "", uri = "/a/b",
    } })
    _G.ngx = fake_nginx(o, seen)
    local objects = { get = function(_, name) return (o.objects or {})[name] end }
    local env = {
        ngx = ngx, get = fixture.reader(o.var), body = function() return 0 end,
        now = function() return 1 end, random = function() return 0.5 end, re = o.re,
        settle_reason = function() return o.var.headgate_reason or "application-5xx" end,
        config = { streaming = {} }, upstreams = objects, clients = objects,
        state = { stamp = nothing, kind = function() return objects end },
        handover = fixture.handover(), counters = fixture.counters(),
        later = function(...) return ngx.timer.at(...) end, defer = same,
        builtin = o.builtin or {}, country = function() return o.country end,
        append = function(out, name) out:put(o.var[name] or "") end,
        find_header = function(name) return seen.sent[name], seen.sent[name] and 1 or 0 end,
        header_list = function()
            local sent = {}
            for name, value in pairs(seen.sent) do
                sent[#sent + 1] = { name, value }
            end
            return fixture.header_list(sent)
        end,
        response = {
            add = function(name, value) seen.header[name] = value end,
            set = function(name, value) seen.header[name] = value end,
            edit = function(edits) seen.edits = edits end,
        },
    }
    env.builtin.tries = env.builtin.tries or {}
    env.stores = stores.new()
    function env.send(_, call)
        seen.calls[#seen.calls + 1] = call
        return o.answer
    end
    local pdk = services.new(env)
    local runner = filters.new({
        kinds = filters.load(pdk), metatable = request.metatable(env), place = env.handover.place,
        state = env.state, exit = ngx.exit,
        report = { failed = function(_, _, why) error(why) end },
    })
    local phase = {
        ngx = ngx, clients = objects,
        answer = function(status, reason)
            reasons.set_if_error(ngx, status, reason)
            seen.status = status
        end,
        set = function(name, value) o.var[name] = tostring(value) end,
        forward = function(_, _, _, _, _, _, r) seen.backend = r.backend or "main" end,
        lack_backend = function()
            seen.status = 503
            return true
        end,
        write_head = nothing, divert = function(_, id)
            seen.backend = id
            return true
        end,
    }
    local route = { steps = steps, backend = "main", made_by = { "Ingress", "n", "i", "s", "80" } }
    for _ = 1, o.requests or 1 do
        seen.backend = nil
        local r = {
            host = { name = "a.test" }, route = route, path = fixture.text(o.var.uri),
            listener = "http", phase = phase,
        }
        runner.begin(r)
        runner.enter(r)
        runner.run()
        if o.error then
            runner.error(o.error)
        end
        runner.header()
        runner.log()
    end
    seen.var = o.var
    return seen
end
