--- The request handler, where every HTTP request begins.
--
-- The routing modules share one table, `context`, which init/phases/route.lua creates:
--
--   ngx        the ngx API
--   variables  reads and sets nginx variables (ffi/variable.lua)
--   config     the settings from nginx.conf (init/config.lua)
--   state      the configuration that the daemon pushes (shared/state.lua). stamp() identifies the version that this worker has loaded,
--              and committed() the latest version that was pushed. Both are 0 at first.
--   router     finds hosts and routes (router.lua)
--   handover   passes values to the request's later phases (handover.lua)
--   shedding   rejects requests under overload (overload/shedding.lua); nil for requests that are never shed
--   limited    picks locations for concurrency limits (limited.lua); nil if there are no limits, and for `headgate explain`
--   uploads    decides whether to stream a body (uploads.lua); nil for `headgate explain`
--   isolate_login  gives a Windows login a connection of its own (upstream/windows_login.lua); nil for `headgate explain`
--   responses  sends errors and redirects (responses.lua)
--   headers    has the functions remove_forged, find and set_request_id, which work on request headers
--   metrics    counts requests (telemetry/metrics.lua); nil to count nothing
--   explain    records the decisions for `headgate explain` (explain.lua); nil for real clients
local delegation = require "headgate.route.protection.delegation"
local forwarded_host = require "headgate.http.forwarded_host"
local has_dot_segments = require("headgate.pdk.target").has_dot_segments
local health = require "headgate.route.health"
local health_path = require "headgate.route.health_path"
local is_plain_name = require("headgate.http.readings").is_plain_name
local label = require("headgate.telemetry.series_label").label
local login_hosts = require "headgate.route.protection.login_hosts"
local previous_load = require "headgate.route.previous_load"
local reasons = require "headgate.telemetry.reason"
local string_view = require "headgate.ffi.span"

local gsub = string.gsub
local lower = string.lower

local _M = {}

local NO_RESPONSE = 444
local HEALTH_PATH_BYTES = health_path.PATH_BYTES

--- Case, a port and a final dot are ignored.
local function same_host(hostname, host_header)
    if not host_header then
        return false
    end
    local without_port = gsub(lower(host_header), ":%d*$", "")
    if without_port == hostname then
        return true
    end
    local without_final_dot = gsub(without_port, "%.$", "")
    return without_final_dot == hostname
end

--- @treturn function serve(scheme). scheme is "http", "https", or "forwarded" if it must be read from $headgate_scheme.
function _M.new(context, deps)
    local ngx = context.ngx
    local var = ngx.var
    local get = context.variables.get
    local set = context.variables.set
    local read_path = context.variables.path
    local hsts = context.config.hsts
    local state = context.state
    local router = context.router
    local logs_route = context.config.logs_route and not context.explain
    local set_label = (context.metrics or logs_route) and context.handover.set_label
    local send_error = context.responses.send_error
    local redirect_to_https = context.responses.redirect_to_https
    local forward = deps.backend.forward
    local run_checks_and_forward = deps.guarded
    local ambiguity = deps.ambiguity
    local loose_screen = deps.loose_screen -- nil if checks do not cover paths that differ in case or a trailing slash
    local misdirected = deps.misdirected
    local trace = deps.trace
    local worker_config = { router = router, profiles = context.config.profiles }
    local serve_health_check = health.new({
        ngx = ngx, router = router, path = read_path,
        note = context.explain and context.explain.note,
    })

    local serve_health_path = health_path.new({
        ngx = ngx, settings = deps.settings, meta = deps.meta, note = context.explain and context.explain.note,
    })

    local function set_uri(path)
        ngx.req.set_uri(path, false, true) -- no jump to another location; allow any byte in the path
    end

    --- Make $headgate_host, the Host header that the backend receives, agree with the hostname by which the request is routed.
    -- The client's Host header can differ from that hostname if the request target is an absolute URL, whose host overrides the header
    -- (RFC 9112 section 3.2.2). An HTTP/1.0 request may have no hostname at all, and then the backend gets the server's IP address.
    local function correct_host_header(hostname, host_header)
        if hostname == "" then
            if (host_header or "") == "" then
                var.headgate_host = get("headgate_server_addr")
            end
        elseif not same_host(hostname, host_header) then
            var.headgate_host = hostname
        end
    end

    --- @param load_failed true if the host exists but failed to load
    -- @param reject_status the status with which a Gateway rejects the request, or nil
    -- @param listener the Gateway's listener; nil unless the request arrived on a Gateway's port
    local function serve_unknown_host(config_version, load_failed, reject_status, listener)
        if trace then
            trace(nil)
        end
        if serve_health_path((read_path()), config_version) then
            return
        elseif reject_status == NO_RESPONSE then
            reasons.set(ngx, "no-listener")
            return deps.hang_up()
        elseif reject_status then
            return send_error(reject_status, reject_status == 421 and "misdirected" or "no-listener")
        end
        -- Before the daemon's first push, no host is known, so respond with 503 instead of 404. Testing state:committed() is not enough,
        -- because the first push may have arrived just after the failed lookup. config_version is the version that the lookup has used.
        if load_failed or config_version == 0 or state:committed() == 0 then
            return send_error(503, "not-loaded")
        end
        -- A health check may send any hostname, so /healthz is served for unknown hosts too, except on a Gateway's port.
        local responded = not listener and serve_health_check()
        if not responded then
            return send_error(404, "unknown-host")
        end
    end

    --- @return the route, its regex captures, and the error status (404 or 503) that the caller must use if the route is nil
    local function find_route(host, path)
        local route, captures, err = router:match(host, path)
        -- After a reload, old workers go on serving their open connections, but may lack the route's new nginx location. host.before is set
        -- only in such workers.
        if host.before and route and route.profile then
            route, captures = previous_load.route(worker_config, host.before, path, route, captures)
        end
        if set_label then
            set_label(route and route.label or label(host.name))
        end
        if trace then
            trace(route)
        end
        if route then
            return route, captures
        elseif err then
            deps.report:request_failed("host/" .. (host.id or host.name), "regex: " .. err)
            return nil, nil, 503
        end
        local fallback_route = router:rest(host)
        return fallback_route, nil, 404
    end

    local function refuse_foreign_hostname(host)
        if set_label then -- the route's namespace must not see these requests in its statistics either
            set_label(label(host.name))
        end
        if context.explain then
            context.explain.foreign_hostname()
        end
        return send_error(404, "unknown-host")
    end

    --- Ignore a trusted proxy's X-Forwarded-Host if it names a host with other checks. Otherwise a request for a public host
    -- could make a shared backend serve the pages of a protected host.
    local function sanitize_forwarded_host(host, route, config_version)
        local forwarded_name = forwarded_host.claimed(get) -- set only if it differs from the routed hostname
        if forwarded_name and ambiguity.is_stricter_host(forwarded_name, host, route, config_version) then
            forwarded_host.restore(get, var)
        end
    end

    -- Record in host.has_login whether any path of this hostname has a login. If /admin has one, a browser sends the session cookie with
    -- requests for /public too. All requests to the host must then pass through guarded.lua, which hides the cookie from the backends.
    --
    -- The next push may change that, and also host.loose_segments. So host.login_stamp records the version for which both were computed.
    local function update_host(host, config_version)
        host.has_login = login_hosts.includes(deps.settings:get("global", config_version), host.name) or nil
        host.login_stamp = config_version
        if loose_screen then
            loose_screen.update(host)
        end
    end

    local function serve(scheme)
        local config_version = state:stamp()

        local hostname = get("host") or ""
        local host_header = get("headgate_host")
        if host_header ~= hostname or hostname == "" then
            correct_host_header(hostname, host_header)
        end
        local host, load_failed, reject_status, listener = router:host(hostname, config_version)
        if not host then
            return serve_unknown_host(config_version, load_failed, reject_status, listener)
        end
        local is_catch_all_ingress = host.name == "" and not listener
        if is_catch_all_ingress and serve_health_check(host) then
            return
        end
        local should_use_passthrough = misdirected and host.paths.passthrough and misdirected(get, hostname)
        if should_use_passthrough then
            return send_error(421, "misdirected")
        end
        if hsts and scheme ~= "http" and host.paths.hsts then
            set("headgate_secure", "1")
        end
        if host.login_stamp ~= config_version then
            update_host(host, config_version)
        end

        -- is_plain_path is true if nginx did not need to decode or normalize the path, and it has no ";" or "\".
        local path, is_plain_path = read_path()
        if #path == HEALTH_PATH_BYTES and serve_health_path(path, config_version) then
            return
        end
        local route, captures, error_status = find_route(host, path)
        if not route then
            return send_error(error_status, error_status == 404 and "no-route" or "regex-failed")
        end
        if is_catch_all_ingress and route.foreign and delegation.is_foreign(route.foreign, hostname) then
            return refuse_foreign_hostname(host)
        end
        if route.noLog then
            var.headgate_log = "0"
        end

        -- Dot segments could bypass a check. nginx routes "/admin/../open" as /open, so the request skips the checks of /admin. But a
        -- backend that does not resolve dot segments would still serve it from /admin. The defense depends on the kind of host:
        --   - A Gateway API host sends the resolved path, /open, to the backend. It need not if it has only one route (single_route).
        --   - An Ingress host relies on the test for ambiguous URLs below.
        if not is_plain_path then
            local is_gateway_api_host = host.listener
            if is_gateway_api_host and not host.single_route and has_dot_segments(get("request_uri", string_view.of), path) then
                string_view.pass_to_setter(path, set_uri, get, "uri") -- like set_uri(path), but avoids copying the path into a Lua string
            end
        end

        -- A URL is ambiguous if the backend might read it as another URL that needs other checks, such as "/admin;x" as "/admin". The
        -- search for such readings is expensive, so it runs only if the hostname or the path looks suspicious.
        --
        -- A hostname is suspicious if it is not "plain": it has a final dot, or a delimiter such as "@". A configured hostname is always
        -- plain, so the test is needed only if a wildcard or the catch-all host has matched.
        local matched_by_wildcard = host.name ~= hostname
        local maybe_ambiguous = matched_by_wildcard and not is_plain_name(hostname)
        if not maybe_ambiguous then
            local is_suspicious_path = not is_plain_path or host.loose_segments and loose_screen.needs_search(host, route, path)
            -- Even a plain path can become dangerous on a route with a rewrite or filters (needs_captures). For example, a rewrite of
            -- "/files(.*)" to "/public/$1" would turn "/files.." into "/public/..".
            if not is_suspicious_path and route.needs_captures then
                is_suspicious_path = path:find("..", 1, true)
            end
            -- Another reading is harmful only if some path of the host has a check that this route lacks.
            maybe_ambiguous = is_suspicious_path and ambiguity.has_stricter_path(host, route)
        end
        if scheme == "forwarded" and get("http_x_forwarded_host") then
            sanitize_forwarded_host(host, route, config_version)
        end

        if route.redirect and scheme ~= "https" then
            local redirected = redirect_to_https(route.redirect, hostname, path, scheme, config_version)
            if redirected then
                return
            end
        end
        local needs_guarded_path = route.unavailable or maybe_ambiguous or host.has_login
        if needs_guarded_path then
            return run_checks_and_forward(host, route, captures, path, scheme, config_version, maybe_ambiguous)
        end
        return forward(host, route, captures, path, scheme, config_version)
    end

    -- backend.lua restarts routing if a push has deleted the route's upstream since the route was matched.
    deps.backend.route_again = serve
    return serve
end

return _M
