--- The router's phase. It either answers a request (404, 503, 413, a redirect), or hands over its
-- upstream, pool and policy and sends it on to the location of its profile.
local ADMITTED = require("headgate.upstream.peers").ADMITTED
local admits = require("headgate.http.address_list").admits
local forwarded_host = require "headgate.http.forwarded_host"
local for_large_body = require("headgate.route.matching.hosts").for_large_body
local has_dot_segments = require("headgate.pdk.target").has_dot_segments
local health = require "headgate.route.health"
local is_plain_name = require("headgate.http.readings").is_plain_name
local OF_TUNNEL = require("headgate.upstream.balancer").OF_TUNNEL
local pool_for = require("headgate.upstream.balancer").pool
local previous_load = require "headgate.route.previous_load"
local label = require("headgate.telemetry.metrics").label
local redirect = require "headgate.http.redirect"
local respond = require "headgate.http.respond"
local rewrite = require "headgate.http.rewrite"
local span = require "headgate.ffi.span"
local spelling = require "headgate.http.spelling"
local split = require "headgate.route.split"
local with_body_limit = require("headgate.upstream.balancer").with_body_limit

local find, gsub, lower = string.find, string.gsub, string.lower
local in_place, store = span.of, span.store

local _M = {}

-- Seconds after which a client may try a large body again.
local BODIES_RETRY = 5
local BODIES = {
    [400] = "400 Bad Request\n",
    [403] = "403 Forbidden\n",
    [404] = "default backend - 404",
    [500] = "500 Internal Server Error\n",
    [503] = "503 Service Temporarily Unavailable\n",
    [507] = "507 Insufficient Storage: the gateway has no room for further large request bodies\n",
    [508] = "508 Loop Detected: the backend of this host leads back to the gateway\n",
}
local AMBIGUOUS = "400 Bad Request: the URL can be read as one that has other access rules\n"

--- The argument of proxy_pass: the pool, and perhaps the target of the request.
local function with(pool, target)
    return target and pool .. target or pool
end

--- A route for one body of unknown length, whose policy tells the balancer the limit.
local function for_unknown_length(route)
    local policy = with_body_limit(route.policy, route.maxBody)
    return setmetatable({ policy = policy }, { __index = route })
end

--- Is a Host header another spelling of the name that nginx routes by?
local function same_host(name, header)
    if not header then
        return false
    end
    local plain = gsub(lower(header), ":%d*$", "")
    return plain == name or gsub(plain, "%.$", "") == name
end

--- Make the function of the phase.
-- @tparam table o ngx: nginx's table; state, router, upstreams, settings: of this worker; profiles:
--   set of the profiles that nginx.conf holds; clients: lists of addresses; report; random;
--   peers: see peers.lua, nil for requests that must not count; metrics: see metrics.lua, nil to
--   count nothing; get, set: see variable.lua; handover: see handover.lua; identify: function()
--   gives the request its ID; logged: the access log is on; hsts: hosts with TLS get
--   Strict-Transport-Security; distrust: see forwarding.lua; body: see variable.lua; bodies: see
--   bodies.lua, nil to bound none; streaming, own_headers: sets of profiles (config.lua); re_find:
--   ngx.re.find; sent: function(target) or nil, gets the targets that nginx does not write itself;
--   filters: see filters.lua; plain_steps: see config.lua, or nil;
--   note, ambiguous: see explain.lua, nil for requests of clients;
--   trace: begin of tracing.lua, or nil; hang_up: function() closes the
--   connection; head: see request_head.lua, nil where nginx.conf has no use for it; path: see
--   variable.lua; ambiguity: see ambiguity.lua; loose: guardLoosePaths
-- @treturn function function(scheme): "http", "https", or "forwarded" when $headgate_scheme says so
function _M.new(o)
    local ngx, var = o.ngx, o.ngx.var
    local get, set, handover, identify = o.get, o.set, o.handover, o.identify
    local state, router, upstreams, hsts = o.state, o.router, o.upstreams, o.hsts
    local misdirected, write_head = o.misdirected, o.head or function() end
    local distrust, body_length, bodies = o.distrust, o.body, o.bodies
    local trace, read_path, loose = o.trace, o.path, o.loose
    local send_redirect = redirect.sender(o)
    local answered_health = health.new(o)
    local serve

    local function set_uri(path)
        ngx.req.set_uri(path, false, true)
    end

    --- nginx would ask a client that waits (Expect: 100-continue) for a body that nobody reads.
    local function ask_for_no_body()
        if get("http_expect", in_place) then
            ngx.req.clear_header("Expect")
        end
    end

    local function answer(status, retry_after, r, text)
        local body = text or BODIES[status]
        ask_for_no_body()
        if retry_after then
            ngx.header["Retry-After"] = retry_after
        end
        if not body or r and r.intercepts and r.intercepts[status] then
            return ngx.exit(status) -- nginx's own page, or error_page
        end
        return respond(ngx, status, body, "text/plain; charset=utf-8")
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

    local function redirected(rule, name, path, scheme, stamp)
        if (scheme == "forwarded" and get("headgate_scheme") or scheme) ~= "http" then
            return false
        end
        local settings = o.settings:get("global", stamp) or {}
        if redirect.exempt(path, settings.noTLSRedirect) then
            return false
        end
        local host = redirect.name(get("headgate_host") or "") or redirect.name(name)
        if not host then
            -- To serve in the clear what must be redirected would let any odd Host through.
            answer(400)
            return true
        end
        local target = get("request_uri", in_place)
        send_redirect(redirect.location(rule, host, target, settings.redirectPort), rule.status)
        return true
    end

    --- Redirect the client to where the route is now.
    local function elsewhere(route, captures, path)
        local _, query = rewrite.build(route.rewrite, captures, ngx.escape_uri)
        query = rewrite.join_query(query or "", get("args"))
        local to = spelling.write(route.rewrite, captures, get("request_uri"), path, o.re_find)
        send_redirect(route.origin .. to .. (query == "" and "" or "?" .. query), 302)
    end

    --- Answer if the route is closed, refuses this client, or redirects.
    local function answered(route, captures, path, stamp)
        if route.unavailable == true then
            answer(route.rest and 404 or route.invalid and 500 or 503)
            return true
        end
        if route.clients then
            local list = o.clients:get(route.clients, stamp)
            if not list or not admits(list, get("binary_remote_addr")) then
                answer(list and 403 or 503)
                return true
            end
        end
        if route.origin then
            elsewhere(route, captures, path)
            return true
        end
        return false
    end

    --- Rewrite the path. nginx encodes the new path itself. Where that would lose the client's
    -- encoding, this returns the target for HTTP/1 peers, which is appended to the name of the
    -- pool.
    -- @treturn string|nil
    local function rewritten(route, captures, path)
        local query = rewrite.query(route.rewrite, captures, ngx.escape_uri)
        if query then
            query = rewrite.join_texts(query, get("args", in_place))
            store(query, ngx.req.set_uri_args, get, "args")
        end
        store(rewrite.path(route.rewrite, captures), set_uri, get, "uri")
        local pool = route.pool
        if pool and not find(pool, "https", 1, true) then
            return nil
        end
        local target = get("request_uri", in_place)
        local kept = spelling.keep(route.rewrite, captures, target, path, o.re_find)
        if not kept then
            return nil
        end
        local args = get("args") or ""
        kept = kept .. (args == "" and "" or "?" .. args)
        if o.sent then
            o.sent(kept)
        end
        return kept
    end

    --- Count a request that leaves the cluster: it may come back.
    -- @treturn boolean false when it has done so too often
    local function count_round()
        local rounds = get("hg_loop")
        if rounds == "" then
            return false
        end
        ngx.req.set_header("CDN-Loop", rounds)
        return true
    end

    --- Wait until an upstream with limits admits the request. If X-Accel-Redirect brought the
    -- request here again, its first part is finished first.
    local function let_in(upstream)
        if o.peers.any_counted then
            o.peers:finished(handover.upstream() or "", 0, get)
            var.headgate_peer = ""
        end
        if not upstream.runtime.bounded then
            return true
        end
        local ok, retry_after = upstream.runtime.admission:enter()
        if ok then
            var.headgate_peer = ADMITTED
        end
        return ok, retry_after
    end

    --- The Host header for peers, with $host filled in.
    local function peer_host(text)
        if not find(text, "$", 1, true) then
            return text
        end
        return (gsub(text, "%$host", function() return get("host") end))
    end

    --- @tparam string|nil target of the request to the peer, where nginx would write another one
    -- @tparam string|nil policy see balancer.lua
    local function hand_over(route, upstream, id, target, r, policy)
        handover.give(id)
        if o.logged then
            set("headgate_upstream", id)
        end
        if policy then
            set("headgate_policy", policy)
            upstream.runtime.policies = true
        end
        if route.cookiePath then
            var.headgate_cookie_path = route.cookiePath
        end
        if route.peerHost then
            var.headgate_peer_host = peer_host(route.peerHost)
        end
        local profile = route.profile
        if r or not profile then
            set("hg_pool", with(pool_for(upstream, route.pool), target))
            return
        end
        -- A profile may be missing between a reload and the push that follows it: the default one
        -- serves then, if it speaks the same protocol.
        if not o.profiles[profile] then
            if route.pool then
                return answer(503)
            end
            set("hg_pool", with(upstream.pool, target))
            return
        end
        set("hg_pool", with(pool_for(upstream, route.pool), target))
        return ngx.exec("@" .. profile)
    end

    --- Answer 503 because the backend cannot take a request, unless a cache may have the answer.
    -- @treturn boolean true if the request was answered
    local function lack_backend(r, retry_after)
        if r and r.cache and not r.explaining then
            r.cache_only, r.retry_after = true, retry_after
            return false
        end
        answer(503, retry_after, r)
        return true
    end

    --- Send a request on to a backend of its route.
    -- @tparam table|nil r the request of filters.lua, which is in its profile already
    local function forward(host, route, captures, path, scheme, stamp, r)
        local length = body_length()
        if length ~= 0 and route.inline and (length < 0 or length > route.inline) then
            route = for_large_body(route)
        end
        if route.maxBody and length > route.maxBody then
            -- nginx's own way: it asks for no body, and closes the connection behind its answer.
            return ngx.exit(413)
        end
        local id = r and r.backend or route.backend
            or split.pick(route.backends, route.bounds, o.random)
        local upstream = upstreams:get(id, stamp)
        -- A push may have given the route another backend, and deleted this one, since the match.
        if not upstream and r then
            upstream = not r.explaining and upstreams:last(id)
        elseif not upstream then
            state:refresh() -- a push tells the other workers only at its end
            if state:stamp() ~= stamp then
                return serve(scheme)
            end
        end
        if not upstream then
            return answer(503, nil, r)
        elseif upstream.count == 0 and lack_backend(r) then
            return
        end
        if upstream.outside and not count_round() then
            return answer(508, nil, r)
        end
        if length ~= 0 and bodies and not o.streaming[route.profile or ""]
            and not bodies:enter(host.name, length, route.maxBody, route.profile) then
            return answer(507, BODIES_RETRY, r)
        end
        if o.peers and not (r and r.cache_only) then
            local ok, retry_after = let_in(upstream)
            if not ok and lack_backend(r, retry_after) then
                return
            end
        end
        local target = route.rewrite and not (r and r.keeps_path)
            and rewritten(route, captures, path) or nil
        local usual = r and r.usual
        if not r then
            usual = distrust(scheme ~= "forwarded" and not o.own_headers[route.profile or ""])
            identify()
            write_head(usual)
        end
        if o.metrics and not usual and not handover.upstream() then
            o.metrics:opened()
        end
        if length < 0 and route.maxBody then
            route = for_unknown_length(route)
        end
        local policy = route.policy
        -- A route of Gateway API has no field for how long a WebSocket may be silent.
        if not usual and host.listener and (get("headgate_upgrade") or "") ~= "" then
            policy = OF_TUNNEL .. (policy or "")
        end
        return hand_over(route, upstream, id, target, r, policy)
    end

    --- Send a request that ended in r.status to another upstream.
    -- @treturn boolean false if that one cannot take it
    local function divert(r, id, target)
        local upstream = upstreams:get(id, state:stamp())
        if not upstream or upstream.count == 0 or upstream.outside and not count_round() then
            return false
        end
        if r.forwarded then
            o.peers:finished(handover.upstream(), r.status, get)
            var.headgate_peer = ""
            handover.give(id)
        end
        if not let_in(upstream) then
            return false
        end
        hand_over({}, upstream, id, target, r)
        return true
    end

    --- Refuse a request that has passed the checks of its route, if a backend could take it for one
    -- that needs others.
    -- @tparam table r for which ambiguity.judge() has run, or that was rerouted
    local function ambiguous(r)
        local why = o.ambiguity.refusal(r)
        if not why then
            return false
        elseif o.ambiguous then
            o.ambiguous(why)
        end
        answer(400, nil, nil, AMBIGUOUS)
        return true
    end

    local phase = {
        ngx = ngx, get = get, clients = o.clients, note = o.note, ambiguous = ambiguous,
        answer = answer, redirected = redirected, elsewhere = elsewhere, forward = forward,
        divert = divert, write_head = write_head, set = set, lack_backend = lack_backend,
    }

    local function new_request(host, route, captures, path, scheme, stamp)
        return {
            host = host, route = route, captures = captures, path = path, listener = scheme,
            stamp = stamp, phase = phase, explaining = o.note ~= nil,
            usual = false, runner = false, -- with these, the table has room for those of filters
        }
    end

    --- Go on in the route's profile, which runs the filters. No other location may serve the route,
    -- except "location /" where it differs only by phases that the request does not need.
    local function enter_filters(host, route, captures, path, scheme, stamp, doubtful)
        if route.steps.rules and type(path) ~= "string" then -- snippets work on strings
            path = tostring(path)
            span.make_strings(captures or {})
        end
        local r = new_request(host, route, captures, path, scheme, stamp)
        if not o.profiles[route.profile] or not o.filters.begin(r) then
            return answer(503)
        end
        identify()
        r.usual = distrust(false, (doubtful or route.steps.rules) and r)
        if doubtful then
            o.ambiguity.judge(r) -- before a filter changes the request
        end
        if route.profile == o.plain_steps and body_length() == 0 and o.filters.run_early(r) then
            return
        end
        return ngx.exec("@" .. route.profile)
    end

    --- Let a filter answer a request for one of its own paths (own_paths.lua).
    local function enter_own(r)
        identify()
        if not o.filters.serve(r) then
            return answer(503)
        end
    end

    function serve(scheme)
        local stamp = state:stamp()
        local name, header = get("host") or "", get("headgate_host")
        if header ~= name or name == "" then
            name_host(name, header)
        end
        local host, broken, refusal, listener = router:host(name, stamp)
        if not host then
            if trace then
                trace(nil)
            end
            if refusal == 444 then
                return o.hang_up()
            elseif refusal then
                return answer(refusal)
            end
            -- Before the first push, no host is known. That push may have come since the lookup.
            if broken or stamp == 0 or state:committed() == 0 then
                return answer(503)
            elseif listener or not answered_health() then
                return answer(404)
            end
            return
        elseif host.name == "" and not listener and answered_health(host) then
            return
        end
        if misdirected and host.paths.passthrough and misdirected(get, name) then
            return answer(421)
        end
        if hsts and scheme ~= "http" and host.paths.hsts then
            set("headgate_secure", "1")
        end
        local path, plain = read_path()
        local route, captures, err = router:match(host, path)
        if host.before and route and route.profile then
            route, captures = previous_load.route(o, host.before, path, route, captures)
        end
        if o.metrics then
            handover.set_label(route and route.label or label(host.name))
        end
        if trace then
            trace(route)
        end
        if not route then
            if err then
                o.report:request_failed("host/" .. (host.id or host.name), "regex: " .. err)
            end
            route = not err and router:rest(host)
            if not route then
                return answer(err and 503 or 404)
            end
        end
        -- A peer that does not resolve dot segments would serve "/admin/../open" without the rule
        -- for "/admin".
        if not plain and host.listener and not host.only
            and has_dot_segments(get("request_uri", in_place), path) then
            store(path, set_uri, get, "uri")
        end
        local doubtful = host.name ~= name and not is_plain_name(name)
            or (not plain or loose or route.capturing and path:find("..", 1, true))
            and o.ambiguity.possible(host, route)
        if scheme == "forwarded" and get("http_x_forwarded_host") then
            local claimed = forwarded_host.claimed(get)
            if claimed and o.ambiguity.guards_name(claimed, host, route, stamp) then
                forwarded_host.restore(get, var)
            end
        end
        if route.noLog then
            var.headgate_log = "0"
        end
        if route.redirect and scheme ~= "https"
            and redirected(route.redirect, name, path, scheme, stamp) then
            return
        end
        if route.unavailable then
            if route.closings and router:closing(route, path) then
                return answer(503)
            elseif route.steps then
                return enter_filters(host, route, captures, path, scheme, stamp, doubtful)
            elseif route.own then
                return enter_own(new_request(host, route, captures, path, scheme, stamp))
            elseif answered(route, captures, path, stamp) then
                return
            end
        end
        if doubtful then
            local r = new_request(host, route, captures, path, scheme, stamp)
            distrust(false, r)
            if ambiguous(o.ambiguity.judge(r)) then
                return
            end
        end
        return forward(host, route, captures, path, scheme, stamp)
    end

    return serve
end

return _M
