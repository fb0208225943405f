--- Sends a copy of each request to another server (mirror.Filter). A timer sends it, not a
-- subrequest, so neither the request nor the next one on its connection waits for the mirror.
local buffer = require "string.buffer"
local headers = require "headgate.pdk.headers"
local http = require "headgate.pdk.http"
local senders = require "headgate.filter.mirror.senders"
local target = require "headgate.pdk.target"
local template = require "headgate.pdk.template"

local head = http.head

local _M = {}

local SECONDS = 10
-- The limits of a worker for copies in flight. A namespace gets half of what the others leave. Each
-- copy takes one of the worker's 256 timers, and keeps its body in memory or on disk.
local MAX_COPIES, MAX_BYTES = 128, 64 * 1024 * 1024
local CHUNK = 64 * 1024
local KEEPALIVE = { size = MAX_COPIES, requests = 1000, seconds = 4 }
-- A streamed body of known length is read ahead up to this size.
local READ_AHEAD = 1024 * 1024
-- How long the message of a gRPC call may take to follow its headers.
local GRACE_SECONDS = 0.002
local WANTED = http.wanted()
local LOG_SECONDS = 10
-- The gateway writes these itself.
local DROPPED = head.names(head.NOT_PASSED, {
    ["cdn-loop"] = true, ["x-forwarded-for"] = true, ["x-forwarded-host"] = true,
    ["x-forwarded-port"] = true, ["x-forwarded-proto"] = true, ["x-forwarded-scheme"] = true,
    ["x-real-ip"] = true, ["x-request-id"] = true, ["x-scheme"] = true,
})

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

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local take, release = new_budget()
    local asked = buffer.new()

    --- End a copy. err says why it was lost.
    local function finish(conf, copy, err)
        if copy.file then
            copy.file:close()
        end
        if not err then
            return
        end
        conf.lost = conf.lost + 1
        if pdk.now() >= conf.next_log then
            ngx.log(ngx.WARN, "mirror ", conf.upstream, ": ", conf.lost, " copies lost: ", err)
            conf.lost, conf.next_log = 0, pdk.now() + LOG_SECONDS
        end
    end

    local function deliver(copy)
        local conf = copy.conf
        local ok, answer, err = pcall(pdk.call, copy.upstream, copy)
        release(conf.namespace, copy.length or 0)
        finish(conf, copy, ok and err or not ok and answer
            or copy.through and answer.status == 502 and "nginx cannot pass them on")
    end

    local pool = senders.new({
        run = deliver, timer = pdk.later, semaphore = require "ngx.semaphore",
    })

    local function start(conf, r, copy)
        local upstream = r:upstream(conf.upstream)
        if not upstream then
            return finish(conf, copy, "it has no endpoints")
        end
        if not take(conf.namespace, copy.length or 0) then
            return finish(conf, copy, "too many copies or bytes are under way")
        end
        copy.conf, copy.upstream = conf, upstream
        local ok, err = pool:start(copy)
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

    local function head_of(conf, r, method)
        conf.write_target(asked:reset(), r)
        head.begin(method, asked, conf.host)
        head.pass_on(DROPPED, r.header_list(true))
        local client = get("remote_addr")
        local host = get(r.listener == "forwarded" and "headgate_best_host" or "headgate_host")
        head.add("X-Real-IP", client)
        head.add("X-Forwarded-For", client)
        head.add("X-Forwarded-Host", host or "")
        head.add("X-Forwarded-Proto", r:scheme())
        head.add("CDN-Loop", get("hg_loop"))
        head.add("X-Request-ID", get("headgate_request_id"))
        return head.finish()
    end

    --- @return the call, and its target as a string or a string.buffer
    local function copy_for(conf, r)
        local method = ngx.req.get_method()
        if not conf.to then
            return {
                method = method, host = conf.host, head = head_of(conf, r, method), tls = conf.tls,
                timeout = SECONDS, keepalive = KEEPALIVE, wanted = WANTED,
                streamed = false, conf = false, upstream = false, -- so that the table need not grow
            }, asked
        end
        headers.apply(r, conf.after)
        local all = headers.all(r)
        all["cdn-loop"] = get("hg_loop")
        local path = target.of(r, conf.path)
        return http.request(conf.to, method, path, all), path
    end

    --- @treturn boolean|nil true if the copy waits for a body that is streamed
    local function send_to(conf, r)
        if get("hg_loop") == "" then
            return finish(conf, {}, "it leads back to the gateway")
        end
        local copy, path = copy_for(conf, r)
        if not r:permit(copy, "copy", { id = conf.upstream, target = path }) then
            return finish(conf, copy, "their target needs a check that they were exempt from")
        end
        local length = conf.body and r.body_length() or 0
        -- The client of a stream may wait for an answer before it ends its body.
        copy.streamed = r:streams() and (length < 0 or length > READ_AHEAD)
        if length ~= 0 and not copy.streamed then
            local ok, err = pcall(attach_body, copy)
            -- The balancer refuses a body that has turned out too large.
            if not ok or copy.length > (r.route.maxBody or copy.length) then
                return finish(conf, copy, err)
            end
        end
        if copy.streamed or r.route.steps.inspection then -- ModSecurity has not seen the body yet
            r.mirror = r.mirror or {}
            r.mirror[conf] = copy
            return copy.streamed
        end
        start(conf, r, copy)
    end

    local function send(conf, r)
        local waits = false
        for _, each in ipairs(conf.copies) do
            local share = each.share
            if r.explaining then
                r:note("a copy of the request goes to " .. each.upstream .. " ("
                    .. (share and share[1] .. " in " .. share[2] or "mirror-target") .. ")")
            elseif not share or pdk.random() * share[2] < share[1] then
                waits = send_to(each, r) or waits
            end
        end
        if waits then
            ngx.sleep(GRACE_SECONDS)
        end
    end

    --- Start the copies that have waited. nginx keeps a streamed body only if it was complete
    -- when the request went to the peer.
    local function catch_up(_, r)
        local waiting = r.mirror
        if not waiting then
            return
        end
        r.mirror = nil
        for conf, copy in pairs(waiting) do
            if copy.streamed then
                copy.body, copy.length = get("request_body") or "", r.body_length()
            end
            if not get("upstream_addr") then
                finish(conf, copy)
            elseif copy.streamed and #copy.body ~= copy.length then
                finish(conf, copy, "their bodies were streamed")
            else
                start(conf, r, copy)
            end
        end
    end

    local function build(conf)
        conf.write_target, conf.copies = template.writer(conf.target), conf.copies or { conf }
        for _, each in ipairs(conf.copies) do
            each.upstream = each.upstream or each.to.upstream
            each.namespace, each.body, each.lost, each.next_log = conf.namespace, conf.body, 0, 0
        end
    end

    return {
        build = build, send = send, header = catch_up, log = catch_up,
        early = function() return true end,
    }
end

return _M
