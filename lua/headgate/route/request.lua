--- The router's phase, where every HTTP request begins. serve() below finds the host and the route,
-- and then passes the request to one of three modules:
--
--   responses.lua  sends an error or a redirect
--   backend.lua    sends it to a backend; this is all that a route without checks needs
--   guarded.lua    runs its checks and filters (filters.lua) first
--
-- These modules share one context, which init/phases/route.lua makes:
--
--   ngx        nginx's table
--   variables  reads and sets nginx's variables (ffi/variable.lua)
--   config     what nginx.conf was written with (init/config.lua)
--   state      the pushed state (shared/state.lua)
--   router     see router.lua
--   handover   see handover.lua
--   shedding   see overload/shedding.lua; nil for requests that are never shed
--   limited    see limited.lua; nil if no upstream has concurrency limits, and for explain
--   uploads    see uploads.lua; nil for explain
--   responses  see responses.lua
--   headers    remove_forged (http/forwarding.lua), find (ffi/header_list.lua), set_request_id, and
--              write (http/request_head.lua)
--   metrics    see telemetry/metrics.lua; nil to count nothing
--   explain    records the decisions for `headgate explain` (explain.lua); nil for clients
local forwarded_host = require "headgate.http.forwarded_host"
local has_dot_segments = require("headgate.pdk.target").has_dot_segments
local health = require "headgate.route.health"
local is_plain_name = require("headgate.http.readings").is_plain_name
local label = require("headgate.telemetry.metrics").label
local login_hosts = require "headgate.route.protection.login_hosts"
local previous_load = require "headgate.route.previous_load"
local reasons = require "headgate.telemetry.reason"
local span = require "headgate.ffi.span"

local gsub = string.gsub
local lower = string.lower

local _M = {}

-- nginx's status for closing the connection without a response.
local NO_RESPONSE = 444

--- Is a Host header another spelling of the name that nginx routes by?
local function same_host(name, header)
    if not header then
        return false
    end
    local plain = gsub(lower(header), ":%d*$", "")
    return plain == name or gsub(plain, "%.$", "") == name
end

--- Make the function of the phase.
-- @tparam table context see above
-- @tparam table o
--   backend      see backend.lua
--   guarded      see guarded.lua
--   ambiguity    see protection/ambiguity.lua
--   settings     the pushed settings
--   report       see control/report.lua
--   hang_up      function() closes the connection
--   misdirected  see listener/passthrough.lua; nil unless TLS is passed through
--   trace        begin of telemetry/tracing.lua; nil without tracing
-- @treturn function function(scheme): "http", "https", or "forwarded" when $headgate_scheme says so
function _M.new(context, o)
    local ngx = context.ngx
    local var = ngx.var
    local get = context.variables.get
    local set = context.variables.set
    local read_path = context.variables.path
    local hsts = context.config.hsts
    local loose_paths = context.config.loose_paths
    local state = context.state
    local router = context.router
    local set_label = context.metrics and context.handover.set_label
    local answer = context.responses.answer
    local redirected = context.responses.redirected
    local forward = o.backend.forward
    local guarded = o.guarded
    local ambiguity = o.ambiguity
    local misdirected = o.misdirected
    local trace = o.trace
    local this_load = { router = router, profiles = context.config.profiles }
    local answered_health = health.new({
        ngx = ngx, router = router, path = read_path,
        note = context.explain and context.explain.note,
    })

    local function set_uri(path)
        ngx.req.set_uri(path, false, true)
    end

    --- An absolute request target names the host (RFC 9112 section 3.2.2), not the header. Requests
    -- of HTTP/1.0 may lack both: an address names the server then.
    local function name_host(name, header)
        if name == "" then
            if (header or "") == "" then
                var.headgate_host = get("headgate_server_addr")
            end
        elseif not same_host(name, header) then
            var.headgate_host = name
        end
    end

    --- Respond to a request for which router:host() has found no host.
    local function serve_unknown_host(stamp, broken, refusal, listener)
        if trace then
            trace(nil)
        end
        if refusal == NO_RESPONSE then
            reasons.set(ngx, "no-listener")
            return o.hang_up()
        elseif refusal then
            return answer(refusal, refusal == 421 and "misdirected" or "no-listener")
        end
        -- Before the first push, no host is known. That push may have come since the lookup.
        if broken or stamp == 0 or state:committed() == 0 then
            return answer(503, "not-loaded")
        elseif listener or not answered_health() then
            return answer(404, "unknown-host")
        end
    end

    --- Find the route for a path, and count the request for it.
    -- @return the route and its captures; or nil, nil and the status to respond with
    local function find_route(host, path)
        local route, captures, err = router:match(host, path)
        if host.before and route and route.profile then
            route, captures = previous_load.route(this_load, host.before, path, route, captures)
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
            o.report:request_failed("host/" .. (host.id or host.name), "regex: " .. err)
            return nil, nil, 503
        end
        return router:rest(host), nil, 404
    end

    --- Ignore a trusted proxy's X-Forwarded-Host if it names a host with other checks.
    local function check_forwarded_host(host, route, stamp)
        local claimed = forwarded_host.claimed(get)
        if claimed and ambiguity.guards_name(claimed, host, route, stamp) then
            forwarded_host.restore(get, var)
        end
    end

    --- Find out whether a host gets the cookies of a login. The result holds until the next push.
    local function look_for_login(host, stamp)
        host.has_login = login_hosts.includes(o.settings:get("global", stamp), host.name) or nil
        host.login_stamp = stamp
    end

    local function serve(scheme)
        local stamp = state:stamp()

        -- Find the host.
        local name = get("host") or ""
        local header = get("headgate_host")
        if header ~= name or name == "" then
            name_host(name, header)
        end
        local host, broken, refusal, listener = router:host(name, stamp)
        if not host then
            return serve_unknown_host(stamp, broken, refusal, listener)
        elseif host.name == "" and not listener and answered_health(host) then
            return
        elseif misdirected and host.paths.passthrough and misdirected(get, name) then
            return answer(421, "misdirected")
        end
        if hsts and scheme ~= "http" and host.paths.hsts then
            set("headgate_secure", "1")
        end
        if host.login_stamp ~= stamp then
            look_for_login(host, stamp)
        end

        -- Find the route.
        local path, is_plain_path = read_path()
        local route, captures, status = find_route(host, path)
        if not route then
            return answer(status, status == 404 and "no-route" or "regex-failed")
        end
        if route.noLog then
            var.headgate_log = "0"
        end

        -- Make sure that the backend reads the URL as the router did. For example, one that does
        -- not resolve dot segments would serve "/admin/../open" without the rule for "/admin".
        if not is_plain_path and host.listener and not host.only
            and has_dot_segments(get("request_uri", span.of), path) then
            span.store(path, set_uri, get, "uri")
        end
        local doubtful = host.name ~= name and not is_plain_name(name)
            or (not is_plain_path or loose_paths or route.capturing and path:find("..", 1, true))
            and ambiguity.possible(host, route)
        if scheme == "forwarded" and get("http_x_forwarded_host") then
            check_forwarded_host(host, route, stamp)
        end

        -- Pass the request on. Every route with a check or a filter has the field "unavailable".
        if route.redirect and scheme ~= "https"
            and redirected(route.redirect, name, path, scheme, stamp) then
            return
        elseif route.unavailable or doubtful or host.has_login then
            return guarded(host, route, captures, path, scheme, stamp, doubtful)
        end
        return forward(host, route, captures, path, scheme, stamp)
    end

    o.backend.route_again = serve
    return serve
end

return _M
