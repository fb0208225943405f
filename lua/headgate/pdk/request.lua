--- The methods of `r`, the request object that the hooks of filters receive. docs/internals/pdk.md is the full reference.
-- For example, a filter that admits only some client IPs can write:
--   if not r:client_in(list_name) then return r:answer(403, "forbidden") end
--
-- The methods use these fields of a request. `deps` is described at _M.metatable below.
--   host, route  the host and the route that the request has matched. route.plan holds the hooks of the route's filters.
--   get          reads an nginx variable: r.get("host") returns $host
--   stamp        identifies the configuration version for lookups
--   explaining   true for the test requests of `headgate explain`
--   phase        private: the routing phase's functions that send error responses and record notes (route/guarded.lua)
--   runner       private: runs the filters, and decides which restarts and calls they may make (route/filters.lua)
local list_contains = require("headgate.http.address_list").admits
local auth_reason = require "headgate.pdk.auth_reason"
local exceptions = require "headgate.pdk.exceptions"
local forwarded_host = require "headgate.http.forwarded_host"
local label = require("headgate.telemetry.metrics").label
local real_status = require("headgate.upstream.balancer").real_status
local reasons = require "headgate.telemetry.reason"
local redirect = require "headgate.http.redirect"
local respond = require "headgate.http.respond"
local rewrite = require "headgate.http.rewrite"

local _M = {}

local function add_read_methods(request, deps)
    -- Return the scheme that the client used. Behind a trusted proxy, that is the forwarded scheme.
    function request:scheme()
        -- self.listener is "http" or "https", or "forwarded" if a trusted proxy may be in front.
        if self.listener ~= "forwarded" then
            return self.listener
        end
        return self.get("headgate_scheme") == "https" and "https" or "http"
    end

    --- Return the host that the request was routed by, with its port. X-Forwarded-Host is ignored, because access checks rely on this
    -- value.
    function request:authority()
        -- $host has no port. $headgate_host is the Host header, with the port if the client has sent one.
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
        -- Either this request was moved to a streaming copy of its nginx location, or the route's location (profile) always streams.
        return self.location_copy ~= nil or deps.config.streaming[self.route.profile]
    end

    -- Correct the 502 that nginx reports whenever the balancer refuses a try, for example after a timeout.
    function request:real_status(status)
        return real_status(self.get, status)
    end

    -- Report whether the client IP is in the named address list. Return nil if the list is missing.
    function request:client_in(name)
        local list = deps.clients:get(name, self.stamp)
        return list and list_contains(list, self.get("binary_remote_addr"))
    end

    function request:country()
        return deps.country(self.get("binary_remote_addr"))
    end

    -- Report whether the client matches a list of addresses and countries. Return nil if that cannot be determined.
    function request:client_among(list)
        -- list.all matches every client, list.addresses names an address list, and list.countries is a string such as "DE FR".
        if list.all then
            return true
        end
        if list.addresses ~= nil then
            local found = self:client_in(list.addresses)
            if found ~= false then -- a match, or nil for a missing address list, is final
                return found
            end
        end
        if not list.countries then
            return false
        end
        local country = self:country()
        return country and list.countries:find(country, 1, true) ~= nil
    end

    -- Report whether the route's IP allow-list accepts the client.
    function request:admitted()
        local name = self.route.clients
        if not name then
            return true
        end
        local list = self.phase.clients:get(name, self.stamp) -- `headgate explain` records this lookup
        return list and list_contains(list, self.get("binary_remote_addr"))
    end

    -- Report whether a policy's `except` list exempts this request. `entry` is the configuration of one of the policy's checks.
    function request:exempt(entry)
        if not entry.except then
            return false
        elseif not self.step then -- No access check (step) has started yet, so search the list now.
            return exceptions.find(entry, self) ~= nil
        end
        -- Before it starts the checks, route/access.lua stores the matching exceptions in self.exemptions, by policy.
        return self.exemptions ~= nil and self.exemptions[entry.policy] ~= nil
    end

    --- Return the client's claims for a policy. The authenticate filter stores them in the request, under the name of its policy.
    function request:claims_of(entry)
        -- A policy may use the claims that another policy has verified. With claims_from = { ["shop/admins"] = "shop/login" },
        -- the policy "shop/admins" reads self["shop/login"].
        local verifier_by_policy = self.route.claims_from
        return verifier_by_policy and self[verifier_by_policy[entry.policy]]
    end

    -- Implements "satisfy: any": report whether the client may skip authentication because its IP address is allowed.
    function request:allowed_by_address(conf)
        -- The address counts if the route's allow-list is meant for this (conf.byAddress), or a snippet's `allow` rule has matched
        -- (address_allowed). The result is cached in self.by_address.
        if conf.any and self.by_address == nil then
            local address_counts = conf.byAddress or self.address_allowed
            self.by_address = address_counts and self:admitted() or false
            if self.by_address then
                self:note("the client's address is allowed, so it need not sign in (satisfy: any)")
            end
        end
        return self.by_address
    end

    -- Return an upstream for pdk.call, or nil if it has no endpoints.
    function request:upstream(id)
        local upstream = deps.upstreams:get(id, self.stamp)
        if upstream and upstream.count > 0 then
            return upstream
        end
        return nil
    end

    -- Return the route and the regex captures for another path on the same host, unless that path is closed (blocked).
    function request:find_route(path)
        local route, captures = deps.router:match(self.host, path)
        if route and not deps.router:closing(route, path) then
            return route, captures
        end
    end

    -- Return the request's host and the less specific hosts to which it can fall back, and true if one of them failed to load.
    function request:hosts()
        return deps.router:chain(self.host)
    end

    -- Return the host's routes for which the named filter serves paths itself, such as a login callback.
    function request:routes_with_paths(filter)
        local routes = {}
        for _, host in ipairs((self:hosts())) do
            local filter_paths = host["own " .. filter] -- route/own_paths.lua indexes them under keys such as "own authenticate"
            if filter_paths then
                table.move(filter_paths.routes, 1, #filter_paths.routes, #routes + 1, routes) -- append them to routes
            end
        end
        return self.runner.prepared(self.host, routes) -- builds their filters, and drops the routes for which that fails
    end

    -- Switch to the newest configuration. Call this after waiting.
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

    -- Keep X-Forwarded-Host from naming another host of this gateway.
    function request:pin_host()
        forwarded_host.pin(self, deps.router, ngx.var)
    end

    -- Reserve disk space for the request body. Report whether there is enough.
    function request:reserve_body(length)
        local route = self.route
        return not deps.bodies
            or deps.bodies:reserve(self.host.name, length, route.maxBody, route.profile, route)
    end

    -- Count the request under another backend in the metrics, for example a canary.
    function request:count_as(target)
        if deps.config.metrics then
            target.label = target.label or label(self.host.name, target.source)
            deps.handover.set_label(target.label)
        end
    end

    --- Call change() after all response header hooks, so that no filter can undo it. It is called at once if no such hooks will run,
    -- which is the case if all filters of the route run in the routing phase (plan.early), and for paths that a filter serves itself.
    function request:after_filters(change)
        local plan = self.route.plan
        if not plan or plan.early then
            return change()
        end
        self.last_changes = self.last_changes or {}
        table.insert(self.last_changes, change)
    end

    -- Suppress the default Strict-Transport-Security header, because the filter has set its own.
    function request:replace_hsts()
        if self.get("headgate_secure") == "1" then -- nginx.conf adds the default header only while this variable is "1"
            ngx.var.headgate_secure = ""
        end
    end
end

--- Except for fail(), the methods that end the request return true. So a hook can write `return r:answer(403, "forbidden")`.
local function add_response_methods(request, deps)
    local ngx = deps.ngx
    local send_redirect = redirect.sender(deps)

    -- Respond with the route's error page.
    function request:answer(status, reason, retry_after)
        self.phase.answer(status, reason, retry_after, self)
        return true
    end

    -- Respond with 503. On a route with a cache, return false instead, so that a cached response can be served.
    function request:lack_backend(reason, retry_after)
        return self.phase.lack_backend(self, reason, retry_after)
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
        ngx.req.clear_header("Expect") -- or nginx would ask for a request body that nobody reads
        respond(ngx, status, body, content_type)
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
        if not self.runner.leave(self, carried) then
            return false
        end
        ngx.exec(path, self.get("args"))
        return true
    end

    -- Run the filters' error hooks. Return true if one of them has a page for the status.
    function request:error_page(status)
        local hook = self.route.plan.error
        self.status = status
        -- Determine the failure reason now, because fetching the page overwrites nginx's information about the failure.
        self.reason = status >= 400 and deps.settle_reason(status) or nil
        return hook and hook(self)
    end

    -- In an error hook, let another upstream respond. Return false if that is not permitted.
    function request:divert(destination)
        return self.runner.divert(self, destination)
    end

    --- Decide whether a filter may send an HTTP call for this request, and store the result in the call. pdk.call sends only permitted
    -- calls.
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
    request.odd_headers = deps.odd_headers -- for pdk/headers.lua
    add_read_methods(request, deps)
    add_modify_methods(request, deps)
    add_response_methods(request, deps)
    return { __index = request }
end

--- Create the metatable of the object that replaces `r` in timers. It permits only calls with the purpose "own_request",
-- because a timer has no client request that could be forwarded.
function _M.background_metatable(deps)
    local readers = {}
    add_read_methods(readers, deps)
    local function permit(_, call, purpose)
        call.permitted = purpose == "own_request"
        return call.permitted
    end
    return { __index = { upstream = readers.upstream, refresh = readers.refresh, permit = permit } }
end

return _M
