--- The methods of `r`, the request object that the hooks of filters receive.
--
-- docs/design/filters.md has the table of its fields and their owners.
local list_contains = require("headgate.http.address_list").admits
local auth_reason = require "headgate.pdk.auth_reason"
local exceptions = require "headgate.pdk.exceptions"
local forwarded_host = require "headgate.http.forwarded_host"
local metrics_label = require("headgate.telemetry.series_label").label
local real_status = require("headgate.upstream.give_up_status").real_status
local reasons = require "headgate.telemetry.reason"
local redirect = require "headgate.http.redirect"
local respond = require "headgate.http.respond"
local rewrite = require "headgate.http.rewrite"

local _M = {}

local function add_read_methods(request, deps)
    -- Return the scheme that the client used. Behind a trusted proxy, that is the forwarded scheme.
    function request:scheme()
        if self.listener ~= "forwarded" then
            return self.listener
        end
        return self.get("headgate_scheme") == "https" and "https" or "http"
    end

    --- Return the host that the request was routed by, with its port, such as "shop.example.com:8443". X-Forwarded-Host is ignored, because
    -- access checks rely on this value.
    function request:authority()
        -- $host is normalized, but has no port. $headgate_host is the Host header as the client has sent it, possibly with a port.
        local name = self.get("host") or ""
        local sent_host = self.get("headgate_host") or ""
        if name == sent_host or name == "" then
            return sent_host
        end
        return name .. (sent_host:match(":%d+$") or "")
    end

    -- Return the first value of a header (named in lower case), and how often it was sent.
    function request.header(_, name)
        return deps.find_header(name)
    end

    -- Report whether the request body is passed to the backend without buffering.
    function request:streams()
        -- In nginx, buffering is a setting of the location that proxies the request. The router can also send a single upload to a
        -- non-buffering copy of the location, for example because the disk is full. It then sets self.location_copy.
        return self.location_copy ~= nil or deps.config.streaming[self.route.profile]
    end

    -- Return the status that the client should get. Whenever the balancer declines to try a backend, for example because the request
    -- has timed out, nginx reports 502. This replaces such a 502 with the status that the balancer meant.
    function request:real_status(status)
        return real_status(self.get, status)
    end

    -- Report whether the client IP is in a pushed address list, which `name` identifies. Return nil if the list is missing.
    function request:client_in(name)
        local list = deps.clients:get(name, self.stamp)
        return list and list_contains(list, self.get("binary_remote_addr"))
    end

    function request:country()
        return deps.country(self.get("binary_remote_addr"))
    end

    -- Report whether the client matches a selection of addresses and countries. Return nil if that cannot be determined. Unlike the name
    -- that client_in() takes, `selection` is a table with these optional fields:
    --   all        true to match every client
    --   addresses  the name of an address list
    --   countries  a string such as "DE FR"
    function request:client_among(selection)
        if selection.all then
            return true
        end
        if selection.addresses ~= nil then
            local is_in_list = self:client_in(selection.addresses)
            if is_in_list == nil then
                return nil
            elseif is_in_list then
                return is_in_list
            end
        end
        if not selection.countries then
            return false
        end
        local country = self:country()
        return country and selection.countries:find(country, 1, true) ~= nil
    end

    -- Report whether the route's own IP allow-list, route.clients, accepts the client. A route without such a list accepts everyone. Return
    -- nil if the list is missing.
    function request:admitted()
        local name = self.route.clients
        if not name then
            return true
        end
        -- Unlike client_in(), this looks the list up through self.phase, so that `headgate explain` can record the lookup.
        local list = self.phase.clients:get(name, self.stamp)
        return list and list_contains(list, self.get("binary_remote_addr"))
    end

    -- Report whether a policy's `except` list exempts this request. `check` is the configuration of one of the policy's access checks. It
    -- has the policy's name in check.policy, and the list in check.except.
    function request:exempt(check)
        if not check.except then
            return false
        end
        local checks_have_started = self.step
        if not checks_have_started then
            return exceptions.find(check, self) ~= nil
        end
        return self.exemptions ~= nil and self.exemptions[check.policy] ~= nil
    end

    --- Return the client's verified claims, such as those of a JWT, for the policy check.policy. Return nil if there are none.
    function request:claims_of(check)
        -- One policy may use the claims that another has verified.
        local verifier_by_policy = self.route.claims_from
        return verifier_by_policy and self[verifier_by_policy[check.policy]]
    end

    -- Implements the annotation "satisfy: any": report whether the client may skip authentication because its IP address is allowed. `conf`
    -- holds the settings of the authentication filter. The result is computed once per request.
    function request:allowed_by_address(conf)
        local satisfy_any = conf.any
        if satisfy_any and self.may_skip_authentication == nil then
            -- admitted() alone is not enough, because it accepts everyone on a route without an allow-list. The client must be allowed
            -- explicitly, either by the route's allow-list or by an `allow` rule in the route's nginx snippet.
            local route_has_allow_list = conf.byAddress
            local allowed_by_snippet = self.address_allowed
            local address_may_suffice = route_has_allow_list or allowed_by_snippet
            self.may_skip_authentication = address_may_suffice and self:admitted() or false
            if self.may_skip_authentication then
                self:note("the client's address is allowed, so it need not sign in (satisfy: any)")
            end
        end
        return self.may_skip_authentication
    end

    -- Return an upstream for pdk.call, or nil if it has no endpoints.
    function request:upstream(id)
        local upstream = deps.upstreams:get(id, self.stamp)
        if upstream and upstream.count > 0 then
            return upstream
        end
        return nil
    end

    -- Return the route and the regex captures for another path on the same host, or nothing if no route may serve that path.
    function request:find_route(path)
        local route, captures = deps.router:match(self.host, path)
        -- router:closing() returns a true value if the route must not serve the path, because another rule protects that path.
        if route and not deps.router:closing(route, path) then
            return route, captures
        end
    end

    -- Return a list of the request's host and the hosts to which it can fall back, such as shop.example.com and *.example.com.
    -- The second result is true if one of them has failed to load.
    function request:hosts()
        return deps.router:chain(self.host)
    end

    -- Some filters respond to certain paths themselves, without a backend. Return the routes for which the named filter has such paths. The
    -- search covers all hosts that hosts() returns.
    function request:routes_with_paths(filter)
        local routes = {}
        local hosts = self:hosts()
        for _, host in ipairs(hosts) do
            local filter_paths = host["own " .. filter]
            if filter_paths then
                table.move(filter_paths.routes, 1, #filter_paths.routes, #routes + 1, routes)
            end
        end
        return self.runner.prepared(self.host, routes)
    end

    -- Make later lookups use the newest configuration. Call this after the request has yielded, because an update may have arrived.
    function request:refresh()
        self.stamp = deps.state:stamp()
    end
end

local function add_modify_methods(request, deps)
    local ngx = deps.ngx

    -- Add a line to the output of `headgate explain`.
    function request:note(text)
        if self.explaining then
            self.phase.note(text)
        end
    end

    --- Add a line about a check that the dry run of `headgate explain` passes without running it.
    -- @tparam string kind what the check would test: "password", "credentials", "claims" or "server"
    function request:note_untested(kind, text)
        if self.explaining then
            self.phase.note(text, kind)
        end
    end

    --- Record why the request fails, in a phase that cannot send a response any more.
    function request.set_reason(_, reason)
        reasons.set(ngx, reason)
    end

    function request:set_path(path)
        self.path = path
        ngx.req.set_uri(path, false, true) -- no jump to another location; allow any byte in the path
    end

    function request.set_query(_, query)
        ngx.req.set_uri_args(query)
    end

    -- Match the route's regex against the changed path, to update the capture groups. Report whether it still matches.
    function request:recapture()
        local pattern = self.captures[rewrite.PATTERN] -- the router stores the regex along with its captures
        local captures, err = self.re.match(self.path, pattern, rewrite.REGEX_OPTIONS)
        if err then
            self:fail("regex-failed", "the regular expression of the path cannot be run: " .. err)
        elseif captures then
            captures[rewrite.PATTERN] = pattern
            self.captures = captures
        end
        return captures ~= nil
    end

    -- Reset X-Forwarded-Host if it names another host of this gateway. Otherwise a client could pass the checks of public.example,
    -- while the backend believes that the request is for admin.example.
    function request:pin_host()
        forwarded_host.pin(self, deps.router, ngx.var)
    end

    -- Reserve disk space for a request body of `length` bytes, and report whether that has succeeded. It always succeeds if disk space is
    -- not limited.
    function request:reserve_body(length)
        local route = self.route
        return not deps.bodies
            or deps.bodies:reserve(self.host.name, length, route.maxBody, route.profile, route)
    end

    -- Count the request under another backend in the metrics and the log, for example a canary. backend.source identifies its object.
    function request:count_as(backend)
        if deps.config.metrics or deps.config.logs_route then
            backend.label = backend.label or metrics_label(self.host.name, backend.source)
            deps.handover.set_label(backend.label)
        end
    end

    --- Call change(), which edits response headers, after the header hooks of all filters, so that no filter can undo it.
    -- In two cases no header hook will run, and change() is called at once:
    --   - A filter serves this path itself, such as the callback of a login. The route of such a path has no plan.
    --   - The route's filters run on the router's fast path (plan.early), which skips all hooks for the response.
    function request:after_filters(change)
        local plan = self.route.plan
        if not plan or plan.early then
            return change()
        end
        self.last_changes = self.last_changes or {}
        table.insert(self.last_changes, change)
    end
end

--- Add the methods that end a request or send it elsewhere. Those that send a response return true, except for fail().
local function add_response_methods(request, deps)
    local ngx = deps.ngx
    local send_redirect = redirect.sender(deps)

    -- Respond with the route's error page. `reason` says in logs and metrics why the request has failed, such as "forbidden".
    function request:answer(status, reason, retry_after)
        self.phase.answer(status, reason, retry_after, self)
        return true
    end

    -- Report that no backend is available. This normally responds with 503. On a route with a cache, it sends nothing and returns
    -- false, so that the request goes on and may get a cached response.
    function request:lack_backend(reason, retry_after)
        return self.phase.lack_backend(self, reason, retry_after)
    end

    -- Wait in the queue of self.awaited_upstream, which the router leaves to the cache. A refusal has the effect of lack_backend().
    function request:await_admission()
        return self.phase.await_admission(self)
    end

    -- Reject the request for failed authentication, with a WWW-Authenticate header for each challenge.
    function request:challenge(status, challenges)
        for _, challenge in ipairs(challenges or {}) do
            self.response.add("WWW-Authenticate", challenge)
        end
        return self:answer(status, auth_reason(status))
    end

    -- Respond with the given body.
    function request.respond(_, status, reason, body, content_type)
        reasons.set_if_error(ngx, status, reason)
        respond.send(ngx, status, body, content_type)
        return true
    end

    -- Turn the response into an error, in a header hook.
    function request.replace_response(_, status, reason)
        reasons.fail_in_header_filter(ngx, status, reason)
        return true
    end

    function request.redirect(_, location, status)
        send_redirect(location, status)
        return true
    end

    -- Log an internal error and respond with 500. This does nothing in the header filter phase, where it is too late to respond.
    function request:fail(reason, message)
        if ngx.get_phase() ~= "header_filter" then
            self:note(message)
            ngx.log(ngx.ERR, message)
            reasons.exit(ngx, ngx.HTTP_INTERNAL_SERVER_ERROR, reason)
        end
    end

    -- Route the request again with a new path. `carried` is any data that the filter wants to keep, and the restarted request
    -- has it as r.carried. Return false if access control forbids the restart.
    function request:restart(path, carried)
        local may_leave_route = self.runner.leave(self, carried)
        if not may_leave_route then
            return false
        end
        ngx.exec(path, self.get("args"))
        return true
    end

    -- Run the filters' error hooks. Return true if one of them has a page for the status. The hooks find the status in self.status, and the
    -- reason for the logs in self.reason.
    function request:error_page(status)
        local hook = self.route.plan.error
        self.status = status
        -- Determine the failure reason now, because fetching the page overwrites nginx's information about the failure.
        self.reason = status >= 400 and deps.settle_reason(status) or nil
        return hook and hook(self)
    end

    -- In an error hook, let another upstream send the error page. Return false if access control forbids that. An example of `destination`:
    --   { id = "shop/errors/80", target = "/404.html" }
    function request:divert(destination)
        return self.runner.divert(self, destination)
    end

    --- Report whether access control lets a filter send an HTTP request of its own, which the table `call` describes. The result is also
    -- stored in call.permitted. The function that sends such requests, pdk.call, insists on that field. So a filter cannot carry the
    -- client's request past access control. `purpose` is one of:
    --   "check"        a question to an authentication server
    --   "copy"         a mirrored copy of the client's request. Only this purpose needs `destination`, a table as for divert().
    --   "own_request"  a request that the filter makes for itself, for example to an identity provider
    function request:permit(call, purpose, destination)
        call.permitted = self.runner.permits(self, purpose, destination)
        return call.permitted
    end
end

--- Create the metatable of requests.
-- @tparam table deps
--   ngx, re: the nginx API and the regex functions
--   get, append: read an nginx variable, or append it to a buffer
--   body: returns the length of the request body
--   header_list, find_header: read request headers
--   odd_headers: true if nginx accepts header names such as X_Tenant
--   response: changes response headers
--   config, state: the settings from nginx.conf, and the configuration from the daemon
--   router, upstreams, clients: look up routes, upstreams and IP address lists
--   bodies: tracks the disk space of bodies, or nil
--   handover: passes data to the request's later phases
--   country: returns the country of an IP address
--   settle_reason: determines why the request has failed
function _M.metatable(deps)
    local request = { get = deps.get, body_length = deps.body, re = deps.re, response = deps.response }
    request.append = deps.append
    request.header_list = deps.header_list
    request.find_header = deps.find_header
    request.odd_headers = deps.odd_headers
    add_read_methods(request, deps)
    add_modify_methods(request, deps)
    add_response_methods(request, deps)
    return { __index = request }
end

--- Create the metatable of the object that replaces `r` in timers. It permits only calls with the purpose "own_request",
-- because a timer has no client request that could be forwarded.
function _M.background_metatable(deps)
    local read_methods = {}
    add_read_methods(read_methods, deps)
    local function permit(_, call, purpose)
        call.permitted = purpose == "own_request"
        return call.permitted
    end
    return { __index = { upstream = read_methods.upstream, refresh = read_methods.refresh, permit = permit } }
end

return _M
