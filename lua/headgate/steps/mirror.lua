--- Sends a copy of each request to another server (model.Mirror). A timer sends it, not a
-- subrequest, so neither the request nor the next one on its connection waits for the mirror.
local http_client = require "headgate.http_client"
local template = require "headgate.template"

local line = http_client.line

local _M = {}

local SECONDS = 10
-- What a worker has under way; a namespace gets half of what the others leave. Each copy takes one
-- of the worker's 256 timers, and keeps its body in memory or on disk.
local MAX_COPIES, MAX_BYTES = 128, 64 * 1024 * 1024
local CHUNK = 64 * 1024
local KEEPALIVE = { size = 32, requests = 1000, seconds = 4 }
local LOG_SECONDS = 10
-- The gateway writes these itself.
local REPLACED = {
    ["cdn-loop"] = true, ["x-forwarded-for"] = true, ["x-forwarded-host"] = true,
    ["x-forwarded-port"] = true, ["x-forwarded-proto"] = true, ["x-forwarded-scheme"] = true,
    ["x-real-ip"] = true, ["x-request-id"] = true, ["x-scheme"] = true,
}

--- Count the copies that are under way.
-- @treturn function take(namespace, bytes) reports whether there is room for one more
-- @treturn function release(namespace, bytes)
local function new_budget()
    local copies, sizes, all_copies, all_bytes = {}, {}, 0, 0
    local function add(namespace, n, bytes)
        all_copies, all_bytes = all_copies + n, all_bytes + bytes
        n, bytes = (copies[namespace] or 0) + n, (sizes[namespace] or 0) + bytes
        copies[namespace], sizes[namespace] = n > 0 and n or nil, n > 0 and bytes or nil
    end
    local function take(namespace, bytes)
        if all_copies + (copies[namespace] or 0) >= MAX_COPIES
            or all_bytes + (sizes[namespace] or 0) + 2 * bytes > MAX_BYTES then
            return false
        end
        add(namespace, 1, bytes)
        return true
    end
    return take, function(namespace, bytes) add(namespace, -1, -bytes) end
end

--- @tparam table env ngx, get, upstreams, now
function _M.new(env)
    local ngx, get = env.ngx, env.get
    local exchange = http_client.new({ tcp = ngx.socket.tcp, now = env.now })
    local take, release = new_budget()

    --- End a copy. err says why it was lost.
    local function finish(conf, copy, err)
        if copy.file then
            copy.file:close()
        end
        if not err then
            return
        end
        conf.lost = conf.lost + 1
        if env.now() >= conf.next_log then
            ngx.log(ngx.WARN, "mirror ", conf.upstream, ": ", conf.lost, " copies lost: ", err)
            conf.lost, conf.next_log = 0, env.now() + LOG_SECONDS
        end
    end

    local function deliver(_, conf, upstream, copy)
        local ok, answer, err = pcall(exchange, upstream, copy)
        release(conf.namespace, copy.length or 0)
        finish(conf, copy, ok and err or not ok and answer)
    end

    local function start(conf, r, copy)
        local upstream = env.upstreams:get(conf.upstream, r.stamp)
        if not upstream or upstream.count == 0 then
            return finish(conf, copy, "it has no endpoints")
        end
        if not take(conf.namespace, copy.length or 0) then
            return finish(conf, copy, "too many copies or bytes are under way")
        end
        local ok, err = ngx.timer.at(0, deliver, conf, upstream, copy)
        if not ok then
            release(conf.namespace, copy.length or 0)
            finish(conf, copy, err)
        end
    end

    --- nginx would read the whole body anyway before it asks the peer. Its file stays readable
    -- through our descriptor when the request ends.
    local function attach_body(copy)
        ngx.req.read_body()
        local path = ngx.req.get_body_file()
        if not path then
            copy.body = ngx.req.get_body_data() or ""
            copy.length = #copy.body
            return
        end
        local file = assert(io.open(path, "rb"))
        copy.file, copy.length = file, file:seek("end")
        file:seek("set")
        copy.body = function() return file:read(CHUNK) end
    end

    local function headers_of(r)
        local lines = http_client.passed_on(ngx.req.get_headers(0, true), REPLACED)
        local n, client = #lines, get("remote_addr")
        lines[n + 1], lines[n + 2] = line("X-Real-IP", client), line("X-Forwarded-For", client)
        lines[n + 3] = line("X-Forwarded-Host", r:authority())
        lines[n + 4] = line("X-Forwarded-Proto", r:scheme())
        lines[n + 5] = line("X-Request-ID", get("headgate_request_id"))
        lines[n + 6] = line("CDN-Loop", get("hg_loop"))
        return lines
    end

    local function send(conf, r)
        if r.explaining then
            return r:note("a copy of the request goes to " .. conf.upstream .. " (mirror-target)")
        end
        if get("hg_loop") == "" then
            return finish(conf, {}, "it leads back to the gateway")
        end
        local copy = {
            method = ngx.req.get_method(), target = conf.target_of(r), host = conf.host,
            headers = headers_of(r), tls = conf.tls, timeout = SECONDS, keepalive = KEEPALIVE,
        }
        if conf.body and r.phase.body() ~= 0 then
            local ok, err = pcall(attach_body, copy)
            if not ok then
                return finish(conf, copy, err)
            end
        end
        if r.route.steps.inspection then
            r.mirror = copy -- ModSecurity has not seen the body yet
        else
            start(conf, r, copy)
        end
    end

    local function log(conf, r)
        if r.mirror and get("upstream_addr") then
            start(conf, r, r.mirror)
        elseif r.mirror then
            finish(conf, r.mirror)
        end
    end

    local function build(conf)
        conf.target_of, conf.lost, conf.next_log = template.compile(conf.target), 0, 0
    end

    return { build = build, send = send, log = log }
end

return _M
