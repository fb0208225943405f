--- Request mirroring: sends a copy of each request `r` to another server (mirror.Filter in Go). A timer sends the copy instead of an
-- nginx subrequest, so neither this request nor the next one on its connection waits for the mirror.
--
-- In this file, a `mirror` is the configuration of one such server, and a `copy` is one outgoing request to it. A route has either one
-- mirror from the Ingress annotation mirror-target, or a list of mirrors from the Gateway API.
--
-- A copy normally starts just before the original request goes to its backend. In two cases it is deferred until the backend responds:
--   - The body is "streamed" (copy.streamed): the route forwards request bodies without buffering, and this body is large or of unknown
--     length. The copy is then sent only if the whole body happened to arrive before nginx began to forward it.
--   - The route has the filter `inspection` (ModSecurity), which may still reject the request.
local buffer = require "string.buffer"
local headers = require "headgate.pdk.headers"
local http = require "headgate.pdk.http"
local senders = require "headgate.filter.mirror.senders"
local target = require "headgate.pdk.target"
local template = require "headgate.pdk.template"

local head_writer = http.head

local _M = {}

local TIMEOUT = 10 -- seconds
-- Each worker limits the copies in flight, because a copy uses one of the worker's 256 timers and keeps its body in memory or on disk.
local MAX_COPIES, MAX_BYTES = 128, 64 * 1024 * 1024
local FILE_CHUNK_BYTES = 64 * 1024
local KEEPALIVE = { size = MAX_COPIES, requests = 1000, seconds = 4 }
-- Even on a route that streams request bodies, a body with a known length up to this size is buffered for the mirror.
local MAX_BUFFERED_BYTES = 1024 * 1024
-- How long a request with a streamed body waits before it is forwarded. A body of unknown length may well be short, such as the single
-- message of a gRPC call. It then arrives completely in this time, and can be mirrored.
local BODY_WAIT_SECONDS = 0.002
local RESPONSE_HEADERS = http.wanted() -- the response is ignored, so ask for no extra headers
local LOG_SECONDS = 10
local DROPPED_HEADERS = head_writer.names(head_writer.NOT_PASSED, {
    ["cdn-loop"] = true, ["x-forwarded-for"] = true, ["x-forwarded-host"] = true,
    ["x-forwarded-port"] = true, ["x-forwarded-proto"] = true, ["x-forwarded-scheme"] = true,
    ["x-real-ip"] = true, ["x-request-id"] = true, ["x-scheme"] = true,
})

--- Track the copies in flight against MAX_COPIES and MAX_BYTES. A Kubernetes namespace may use half of the capacity that the other
-- namespaces leave free.
local function new_budget()
    local copies_by_namespace, bytes_by_namespace = {}, {}
    local all_copies, all_bytes = 0, 0
    local function add(namespace, copies, bytes)
        all_copies = all_copies + copies
        all_bytes = all_bytes + bytes
        local namespace_copies = (copies_by_namespace[namespace] or 0) + copies
        if namespace_copies > 0 then
            copies_by_namespace[namespace] = namespace_copies
            bytes_by_namespace[namespace] = (bytes_by_namespace[namespace] or 0) + bytes
        else
            copies_by_namespace[namespace], bytes_by_namespace[namespace] = nil, nil
        end
    end
    local function reserve(namespace, bytes)
        local namespace_copies = copies_by_namespace[namespace] or 0
        local namespace_bytes = bytes_by_namespace[namespace] or 0
        local other_copies = all_copies - namespace_copies
        local other_bytes = all_bytes - namespace_bytes
        local allowed_copies = (MAX_COPIES - other_copies) / 2
        local allowed_bytes = (MAX_BYTES - other_bytes) / 2
        if namespace_copies >= allowed_copies or namespace_bytes + bytes > allowed_bytes then
            return false
        end
        add(namespace, 1, bytes)
        return true
    end
    local function release(namespace, bytes)
        add(namespace, -1, -bytes)
    end
    return reserve, release
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local reserve, release = new_budget()
    local target_buffer = buffer.new()

    --- The log line reads like "mirror ID: 3 copies lost: ERR". So in the error texts below, "it" is the mirror and "they" are the copies.
    local function finish_copy(mirror, copy, err)
        if copy.file then
            copy.file:close()
        end
        if not err then
            return
        end
        mirror.lost_copies = mirror.lost_copies + 1
        if pdk.now() >= mirror.next_log_time then
            ngx.log(ngx.WARN, "mirror ", mirror.upstream, ": ", mirror.lost_copies, " copies lost: ", err)
            mirror.lost_copies = 0
            mirror.next_log_time = pdk.now() + LOG_SECONDS
        end
    end

    local function deliver(copy)
        local mirror = copy.mirror
        local ok, response, err = pcall(pdk.call, copy.upstream, copy)
        release(mirror.namespace, copy.length or 0)
        if not ok then
            err = response
        elseif not err and copy.through and response.status == 502 then
            -- A copy that needs HTTP/2 or verified TLS travels through an internal nginx server (copy.through). If that server cannot reach
            -- the mirror, pdk.call gets a 502 instead of an error.
            err = "nginx cannot pass them on"
        end
        finish_copy(mirror, copy, err)
    end

    local timer_pool = senders.new({
        run = deliver, timer = pdk.later, semaphore = require "ngx.semaphore",
    })

    local function start_copy(mirror, r, copy)
        local upstream = r:upstream(mirror.upstream)
        if not upstream then
            return finish_copy(mirror, copy, "it has no endpoints")
        end
        if not reserve(mirror.namespace, copy.length or 0) then
            return finish_copy(mirror, copy, "too many copies or bytes are under way")
        end
        copy.mirror, copy.upstream = mirror, upstream
        local ok, err = timer_pool:start(copy)
        if not ok then
            release(mirror.namespace, copy.length or 0)
            finish_copy(mirror, copy, err)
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
        copy.body = function() return file:read(FILE_CHUNK_BYTES) end
    end

    -- Write the request line and headers for a mirror from the annotation mirror-target: the client's headers, plus the usual proxy
    -- headers. This leaves the copy's path and query in target_buffer.
    local function build_head(mirror, r, method)
        mirror.write_target(target_buffer:reset(), r)
        head_writer.begin(method, target_buffer, mirror.host)
        head_writer.pass_on(DROPPED_HEADERS, r.header_list(true))
        local client = get("remote_addr")
        -- r.listener is "forwarded" if trusted proxies are configured. $headgate_best_host then has the host from X-Forwarded-Host.
        local host = get(r.listener == "forwarded" and "headgate_best_host" or "headgate_host")
        head_writer.add("X-Real-IP", client)
        head_writer.add("X-Forwarded-For", client)
        head_writer.add("X-Forwarded-Host", host or "")
        head_writer.add("X-Forwarded-Proto", r:scheme())
        head_writer.add("CDN-Loop", get("hg_loop"))
        head_writer.add("X-Request-ID", get("headgate_request_id"))
        return head_writer.finish()
    end

    local function build_copy(mirror, r)
        local method = ngx.req.get_method()
        local gateway_api_backend = mirror.to -- nil for the annotation mirror-target
        if not gateway_api_backend then
            return {
                method = method, host = mirror.host, head = build_head(mirror, r, method), tls = mirror.tls,
                timeout = TIMEOUT, keepalive = KEEPALIVE, wanted = RESPONSE_HEADERS,
                -- These fields are set later. Creating them now saves Lua from resizing the table.
                streamed = false, mirror = false, upstream = false,
            }, target_buffer
        end
        -- A Gateway API mirror must see the effect of the filters that the route lists before it. For example, with "set header A, mirror,
        -- set header B", the copy has only header A.
        local earlier_header_edit_count = mirror.after
        local earlier_path_rewrite = mirror.path
        headers.apply(r, earlier_header_edit_count)
        local copy_headers = headers.all(r)
        copy_headers["cdn-loop"] = get("hg_loop")
        local path = target.of(r, earlier_path_rewrite)
        return http.request(gateway_api_backend, method, path, copy_headers), path
    end

    local function send_or_defer_copy(mirror, r)
        -- $hg_loop is empty once the request has passed through headgate five times, which indicates a loop.
        if get("hg_loop") == "" then
            return finish_copy(mirror, {}, "it leads back to the gateway")
        end
        local copy, path = build_copy(mirror, r)
        -- The request may have skipped authentication because a policy exempts its path, such as /public. Its copy must then not reach
        -- a path that the policy protects. r:permit checks that for the copy's upstream and path.
        if not r:permit(copy, "copy", { id = mirror.upstream, target = path }) then
            return finish_copy(mirror, copy, "the mirror's path requires an access check that the original requests skipped")
        end
        local length = mirror.includes_body and r.body_length() or 0
        local may_be_large = length < 0 or length > MAX_BUFFERED_BYTES -- a negative length is unknown
        -- Reading a streamed body to its end could block forever, because the client may expect a response before it finishes the body.
        copy.streamed = r:streams() and may_be_large
        if length ~= 0 and not copy.streamed then
            local ok, err = pcall(attach_body, copy)
            -- A body above the route's size limit is not mirrored, because the original request will be rejected. In that case err is nil,
            -- so the copy does not count as lost.
            local too_large = ok and r.route.maxBody and copy.length > r.route.maxBody
            if not ok or too_large then
                return finish_copy(mirror, copy, err)
            end
        end
        if copy.streamed or r.route.steps.inspection then
            r.deferred_copies = r.deferred_copies or {}
            r.deferred_copies[mirror] = copy
            return copy.streamed
        end
        start_copy(mirror, r, copy)
    end

    local function copy_to_mirrors(settings, r)
        local any_copy_waits = false
        local mirrors = settings.copies
        for _, mirror in ipairs(mirrors) do
            local share = mirror.share -- { numerator, denominator }: { 1, 10 } mirrors 1 in 10 requests; nil mirrors all
            if r.explaining then
                r:note("a copy of the request goes to " .. mirror.upstream .. " ("
                    .. (share and share[1] .. " in " .. share[2] or "mirror-target") .. ")")
            elseif not share or pdk.random() * share[2] < share[1] then
                local waits_for_body = send_or_defer_copy(mirror, r)
                any_copy_waits = any_copy_waits or waits_for_body
            end
        end
        if any_copy_waits then
            ngx.sleep(BODY_WAIT_SECONDS)
        end
    end

    local function start_deferred_copies(_, r)
        local copies_by_mirror = r.deferred_copies
        if not copies_by_mirror then
            return
        end
        r.deferred_copies = nil
        for mirror, copy in pairs(copies_by_mirror) do
            if copy.streamed then -- take whatever nginx still holds of the body
                copy.body = get("request_body") or ""
                copy.length = r.body_length()
            end
            if not get("upstream_addr") then
                finish_copy(mirror, copy)
            elseif copy.streamed and #copy.body ~= copy.length then
                -- nginx has kept only a part of the body, or none, because the body was still arriving when forwarding began.
                finish_copy(mirror, copy, "their bodies were streamed")
            else
                start_copy(mirror, r, copy)
            end
        end
    end

    local function build(settings)
        -- Only the mirror of the annotation mirror-target uses write_target(buffer, r), which writes the path and query of a copy.
        settings.write_target = template.writer(settings.target)
        -- settings.copies is the list of mirrors. The daemon pushes that list only for the Gateway API. The settings of mirror-target
        -- describe a single mirror, so they become the only element of the list.
        settings.copies = settings.copies or { settings }
        for _, mirror in ipairs(settings.copies) do
            mirror.upstream = mirror.upstream or mirror.to.upstream
            mirror.namespace = settings.namespace
            mirror.includes_body = settings.body
            mirror.lost_copies = 0
            mirror.next_log_time = 0
        end
    end

    return {
        build = build, send = copy_to_mirrors, header = start_deferred_copies, log = start_deferred_copies,
        early = function() return true end,
    }
end

return _M
