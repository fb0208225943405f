--- Request mirroring: sends a copy of each request `r` to another server (mirror.Filter in Go). A timer sends the copy instead of an
-- nginx subrequest, so neither this request nor the next one on its connection waits for the mirror.
--
-- The filter's settings describe either one mirror from the mirror-target annotation, or a list (conf.copies) of Gateway API mirrors.
-- Only a Gateway API mirror has the field `to`, which is its backend. In the hooks `build` and `send`, `conf` is the whole settings.
-- In all other functions it is one mirror, and `copy` is the HTTP request for that mirror.
--
-- `pdk` is the API that the gateway offers to filters: pdk.get reads an nginx variable, and pdk.call sends an HTTP request.
local buffer = require "string.buffer"
local headers = require "headgate.pdk.headers"
local http = require "headgate.pdk.http"
local senders = require "headgate.filter.mirror.senders"
local target = require "headgate.pdk.target"
local template = require "headgate.pdk.template"

local head = http.head

local _M = {}

local TIMEOUT = 10 -- seconds
-- Each worker limits the copies in flight, because a copy uses one of the worker's 256 timers and keeps its body in memory or on disk.
-- A Kubernetes namespace may use half of the capacity that other namespaces leave free.
local MAX_COPIES, MAX_BYTES = 128, 64 * 1024 * 1024
local CHUNK = 64 * 1024
local KEEPALIVE = { size = MAX_COPIES, requests = 1000, seconds = 4 }
-- Even on a route that streams request bodies, a body with a known length up to this size is buffered for the mirror.
local READ_AHEAD = 1024 * 1024
-- How long to wait for a streamed body, such as the message of a gRPC call, before the request goes to the backend.
local GRACE_SECONDS = 0.002
local RESPONSE_HEADERS = http.wanted() -- the response is ignored, so ask for no extra headers
local LOG_SECONDS = 10
-- The client's values of these headers are dropped, because only the gateway may set them.
local DROPPED = head.names(head.NOT_PASSED, {
    ["cdn-loop"] = true, ["x-forwarded-for"] = true, ["x-forwarded-host"] = true,
    ["x-forwarded-port"] = true, ["x-forwarded-proto"] = true, ["x-forwarded-scheme"] = true,
    ["x-real-ip"] = true, ["x-request-id"] = true, ["x-scheme"] = true,
})

--- Track the copies in flight against MAX_COPIES and MAX_BYTES.
-- @treturn function take(namespace, bytes) reports whether there is room for one more
-- @treturn function release(namespace, bytes)
local function new_budget()
    -- `copies` and `sizes` hold the count and the bytes for each namespace.
    local copies, sizes = {}, {}
    local all_copies, all_bytes = 0, 0
    local function add(namespace, n, bytes)
        all_copies = all_copies + n
        all_bytes = all_bytes + bytes
        local count = (copies[namespace] or 0) + n
        if count > 0 then
            copies[namespace] = count
            sizes[namespace] = (sizes[namespace] or 0) + bytes
        else
            copies[namespace], sizes[namespace] = nil, nil
        end
    end
    local function take(namespace, bytes)
        -- Counting the namespace's own usage twice limits it to half of the capacity that the other namespaces leave.
        -- For example, if the others have 28 of the 128 copies, this namespace may have 50.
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
    local target_buffer = buffer.new()

    --- Close a copy's body file. If `err` is given, count the copy as lost, and log the losses at most every LOG_SECONDS.
    local function finish_copy(conf, copy, err)
        if copy.file then
            copy.file:close()
        end
        if not err then
            return
        end
        conf.lost = conf.lost + 1
        if pdk.now() >= conf.next_log then
            ngx.log(ngx.WARN, "mirror ", conf.upstream, ": ", conf.lost, " copies lost: ", err)
            conf.lost = 0
            conf.next_log = pdk.now() + LOG_SECONDS
        end
    end

    -- Send a copy. This runs in a timer.
    local function deliver(copy)
        local conf = copy.conf
        local ok, response, err = pcall(pdk.call, copy.upstream, copy)
        release(conf.namespace, copy.length or 0)
        if not ok then
            err = response -- the error that pcall has caught
        elseif not err and copy.through and response.status == 502 then -- `through`: nginx has relayed the copy
            err = "nginx cannot pass them on"
        end
        finish_copy(conf, copy, err)
    end

    local pool = senders.new({
        run = deliver, timer = pdk.later, semaphore = require "ngx.semaphore",
    })

    -- Reserve room for a copy, and hand it to a timer.
    local function start_copy(conf, r, copy)
        local upstream = r:upstream(conf.upstream)
        if not upstream then
            return finish_copy(conf, copy, "it has no endpoints")
        end
        if not take(conf.namespace, copy.length or 0) then
            return finish_copy(conf, copy, "too many copies or bytes are under way")
        end
        copy.conf, copy.upstream = conf, upstream
        local ok, err = pool:start(copy)
        if not ok then
            release(conf.namespace, copy.length or 0)
            finish_copy(conf, copy, err)
        end
    end

    --- Read the request body for a copy. This adds no delay, because nginx would buffer the body before it contacts the backend anyway.
    -- The open descriptor keeps nginx's temporary file readable after the request has ended.
    local function attach_body(copy)
        ngx.req.read_body()
        local path = ngx.req.get_body_file()
        if not path then
            copy.body = ngx.req.get_body_data() or ""
            copy.length = #copy.body
            return
        end
        local file = assert(io.open(path, "rb"))
        copy.file = file
        copy.length = file:seek("end")
        file:seek("set")
        copy.body = function() return file:read(CHUNK) end
    end

    -- Write the request line and headers for a mirror-target mirror: the client's headers, plus the usual proxy headers.
    local function build_head(conf, r, method)
        conf.write_target(target_buffer:reset(), r)
        head.begin(method, target_buffer, conf.host)
        head.pass_on(DROPPED, r.header_list(true)) -- true keeps the original spelling of the header names
        local client = get("remote_addr")
        -- The listener "forwarded" is behind a trusted proxy, which may supply the original host.
        local host = get(r.listener == "forwarded" and "headgate_best_host" or "headgate_host")
        head.add("X-Real-IP", client)
        head.add("X-Forwarded-For", client)
        head.add("X-Forwarded-Host", host or "")
        head.add("X-Forwarded-Proto", r:scheme())
        head.add("CDN-Loop", get("hg_loop"))
        head.add("X-Request-ID", get("headgate_request_id"))
        return head.finish()
    end

    --- @return the request for pdk.call, and its path and query as a string or a string.buffer
    local function build_copy(conf, r)
        local method = ngx.req.get_method()
        if not conf.to then
            return {
                method = method, host = conf.host, head = build_head(conf, r, method), tls = conf.tls,
                timeout = TIMEOUT, keepalive = KEEPALIVE, wanted = RESPONSE_HEADERS,
                streamed = false, conf = false, upstream = false, -- so that the table need not grow
            }, target_buffer
        end
        -- A Gateway API mirror sees the filters that are listed before it: the first conf.after header edits, and the rewrite conf.path.
        headers.apply(r, conf.after)
        local all = headers.all(r)
        all["cdn-loop"] = get("hg_loop")
        local path = target.of(r, conf.path)
        return http.request(conf.to, method, path, all), path
    end

    --- Send a copy to one mirror, or save it in r.mirror until the body is available.
    -- @treturn boolean|nil true if the copy waits for a streamed body
    local function send_to(conf, r)
        -- $hg_loop is the CDN-Loop header for the next hop. It is empty once the request has passed through headgate five times.
        if get("hg_loop") == "" then
            return finish_copy(conf, {}, "it leads back to the gateway")
        end
        local copy, path = build_copy(conf, r)
        -- A request that was exempt from access control must not be mirrored to a target that is not exempt.
        if not r:permit(copy, "copy", { id = conf.upstream, target = path }) then
            return finish_copy(conf, copy, "their target needs a check that they were exempt from")
        end
        local length = conf.body and r.body_length() or 0 -- conf.body says whether to mirror the body; -1 means an unknown length
        -- Do not wait for the end of a stream, because its client may expect a response before it finishes the body.
        local may_be_large = length < 0 or length > READ_AHEAD
        copy.streamed = r:streams() and may_be_large -- r:streams() is true if the route forwards request bodies without buffering
        if length ~= 0 and not copy.streamed then
            local ok, err = pcall(attach_body, copy)
            -- Do not mirror a body above the route's limit, because the original request will be rejected too.
            local too_large = ok and r.route.maxBody and copy.length > r.route.maxBody
            if not ok or too_large then
                return finish_copy(conf, copy, err)
            end
        end
        -- Defer the copy if its body is still arriving, or if the route has ModSecurity (`inspection`), which may yet reject the body.
        if copy.streamed or r.route.steps.inspection then
            r.mirror = r.mirror or {}
            r.mirror[conf] = copy
            return copy.streamed
        end
        start_copy(conf, r, copy)
    end

    --- The hook that runs just before the request goes to its backend.
    local function send(conf, r)
        local waits = false
        for _, mirror in ipairs(conf.copies) do
            local share = mirror.share -- { numerator, denominator }, or nil to mirror all requests
            if r.explaining then -- a dry run by `headgate explain`
                r:note("a copy of the request goes to " .. mirror.upstream .. " ("
                    .. (share and share[1] .. " in " .. share[2] or "mirror-target") .. ")")
            elseif not share or pdk.random() * share[2] < share[1] then
                local waits_for_body = send_to(mirror, r)
                waits = waits or waits_for_body
            end
        end
        if waits then
            ngx.sleep(GRACE_SECONDS)
        end
    end

    --- Start the copies that were saved in r.mirror, if the original request has reached a backend. nginx keeps a streamed body only if
    -- the body was complete when it was forwarded.
    local function start_deferred_copies(_, r)
        local waiting = r.mirror
        if not waiting then
            return
        end
        r.mirror = nil
        for conf, copy in pairs(waiting) do
            if copy.streamed then
                copy.body = get("request_body") or ""
                copy.length = r.body_length()
            end
            if not get("upstream_addr") then -- no backend was contacted, so drop the copy silently
                finish_copy(conf, copy)
            elseif copy.streamed and #copy.body ~= copy.length then
                finish_copy(conf, copy, "their bodies were streamed")
            else
                start_copy(conf, r, copy)
            end
        end
    end

    --- The hook that prepares the settings when the route is loaded.
    local function build(conf)
        conf.write_target = template.writer(conf.target) -- write_target(buffer, r) writes the path and query of the copy
        conf.copies = conf.copies or { conf } -- treat a single mirror as a list of one
        for _, mirror in ipairs(conf.copies) do
            mirror.upstream = mirror.upstream or mirror.to.upstream
            mirror.namespace = conf.namespace
            mirror.body = conf.body
            mirror.lost = 0
            mirror.next_log = 0
        end
    end

    -- Deferred copies start when the response headers arrive, or else at the end of the request.
    return {
        build = build, send = send, header = start_deferred_copies, log = start_deferred_copies,
        early = function() return true end, -- the router may run this filter on its fast path
    }
end

return _M
