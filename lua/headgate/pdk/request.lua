--- The methods of r, the request that the hooks of filters get. docs/internals/pdk.md describes
-- them. r.phase (route/guarded.lua) and r.runner (route/filters.lua) are private.
local admits = require("headgate.http.address_list").admits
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

local function add_readers(request, o)
    function request:scheme()
        if self.listener ~= "forwarded" then
            return self.listener
        end
        return self.get("headgate_scheme") == "https" and "https" or "http"
    end

    --- It is never the host of X-Forwarded-Host, because checks decide by it.
    function request:authority()
        local name, written = self.get("host") or "", self.get("headgate_host") or ""
        if name == written or name == "" then
            return written
        end
        return name .. (written:match(":%d+$") or "")
    end

    function request.header(_, name)
        return o.find_header(name)
    end

    function request:streams()
        return self.location_copy ~= nil or o.config.streaming[self.route.profile]
    end

    function request:real_status(status)
        return real_status(self.get, status)
    end

    function request:client_in(name)
        local list = o.clients:get(name, self.stamp)
        return list and admits(list, self.get("binary_remote_addr"))
    end

    function request:country()
        return o.country(self.get("binary_remote_addr"))
    end

    function request:client_among(list)
        local found = list.all or list.addresses ~= nil and self:client_in(list.addresses)
        if found ~= false or not list.countries then
            return found
        end
        local country = self:country()
        return country and list.countries:find(country, 1, true) ~= nil
    end

    function request:admitted()
        local name = self.route.clients
        if not name then
            return true
        end
        local list = self.phase.clients:get(name, self.stamp) -- explain watches this lookup
        return list and admits(list, self.get("binary_remote_addr"))
    end

    function request:exempt(entry)
        if not entry.except then
            return false
        elseif not self.step then -- route/access.lua has not decided yet
            return exceptions.find(entry, self) ~= nil
        end
        return self.exemptions ~= nil and self.exemptions[entry.policy] ~= nil
    end

    --- The filter authenticate stores claims under the names of their policies.
    function request:claims_of(entry)
        local from = self.route.claims_from
        return from and self[from[entry.policy]]
    end

    function request:allowed_by_address(conf)
        if conf.any and self.by_address == nil then
            self.by_address = (conf.byAddress or self.address_allowed) and self:admitted() or false
            if self.by_address then
                self:note("the client's address is allowed, so it need not sign in (satisfy: any)")
            end
        end
        return self.by_address
    end

    function request:upstream(id)
        local upstream = o.upstreams:get(id, self.stamp)
        return upstream and upstream.count > 0 and upstream or nil
    end

    function request:find_route(path)
        local route, captures = o.router:match(self.host, path)
        if route and not o.router:closing(route, path) then
            return route, captures
        end
    end

    function request:hosts()
        return o.router:chain(self.host)
    end

    function request:routes_with_paths(filter)
        local routes = {}
        for _, host in ipairs((self:hosts())) do
            local own = host["own " .. filter] -- see route/own_paths.lua
            if own then
                table.move(own.routes, 1, #own.routes, #routes + 1, routes)
            end
        end
        return self.runner.prepared(self.host, routes)
    end

    function request:refresh()
        self.stamp = o.state:stamp()
    end
end

local function add_changes(request, o)
    local ngx = o.ngx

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
        ngx.req.set_uri(path, false, true)
    end

    function request.set_query(_, query)
        ngx.req.set_uri_args(query)
    end

    function request:recapture()
        local pattern = self.captures[rewrite.PATTERN]
        local captures, err = self.re.match(self.path, pattern, rewrite.REGEX_OPTIONS)
        if err then
            self:fail("regex-failed", "the regular expression of the path cannot be run: " .. err)
        elseif captures then
            self.captures, captures[rewrite.PATTERN] = captures, pattern
        end
        return captures ~= nil
    end

    function request:pin_host()
        forwarded_host.pin(self, o.router, ngx.var)
    end

    function request:reserve_body(length)
        local route = self.route
        return not o.bodies
            or o.bodies:enter(self.host.name, length, route.maxBody, route.profile, route)
    end

    function request:count_as(target)
        if o.config.metrics then
            target.label = target.label or label(self.host.name, target.source)
            o.handover.set_label(target.label)
        end
    end

    --- Own paths (route/own_paths.lua) and early filters have no header hooks.
    function request:after_filters(change)
        local plan = self.route.plan
        if not plan or plan.early then
            return change()
        end
        self.last_changes = self.last_changes or {}
        table.insert(self.last_changes, change)
    end

    function request:replace_hsts()
        if self.get("headgate_secure") == "1" then
            ngx.var.headgate_secure = ""
        end
    end
end

--- All of these but fail return true if they end the request, so that a hook can return that.
local function add_answers(request, o)
    local ngx, send_redirect = o.ngx, redirect.sender(o)

    function request:answer(status, reason, retry_after)
        self.phase.answer(status, reason, retry_after, self)
        return true
    end

    function request:lack_backend(reason, retry_after)
        return self.phase.lack_backend(self, reason, retry_after)
    end

    function request:challenge(status, challenges)
        for _, challenge in ipairs(challenges or {}) do
            self.response.add("WWW-Authenticate", challenge)
        end
        return self:answer(status, auth_reason(status))
    end

    function request.respond(_, status, reason, body, content_type)
        reasons.set_if_error(ngx, status, reason)
        ngx.req.clear_header("Expect")
        respond(ngx, status, body, content_type)
        return true
    end

    function request.redirect(_, location, status)
        send_redirect(location, status)
        return true
    end

    function request:fail(reason, why)
        if ngx.get_phase() ~= "header_filter" then
            self:note(why)
            ngx.log(ngx.ERR, why)
            reasons.exit(ngx, ngx.HTTP_INTERNAL_SERVER_ERROR, reason)
        end
    end

    function request:restart(path, carried)
        if not self.runner.leave(self, carried) then
            return false
        end
        ngx.exec(path, self.get("args"))
        return true
    end

    function request:error_page(status)
        local hook = self.route.plan.error
        self.status = status
        -- Fetching the page would overwrite what nginx knows about the failure.
        self.reason = status >= 400 and o.settle_reason(status) or nil
        return hook and hook(self)
    end

    function request:divert(destination)
        return self.runner.divert(self, destination)
    end

    --- pdk.call sends only calls that have this permit.
    function request:permit(call, purpose, destination)
        call.permitted = self.runner.permits(self, purpose, destination)
        return call.permitted
    end
end

--- Make the metatable of requests.
-- @tparam table o ngx, get, body, re, response, config, state, router, upstreams, clients, bodies,
--   handover, append, header_list, find_header, country, settle_reason, odd_headers:
--   see init/parts/filtering.lua
function _M.metatable(o)
    local request = { get = o.get, body_length = o.body, re = o.re, response = o.response }
    request.append, request.header_list = o.append, o.header_list
    request.find_header = o.find_header
    request.odd_headers = o.odd_headers -- for pdk/headers.lua
    add_readers(request, o)
    add_changes(request, o)
    add_answers(request, o)
    return { __index = request }
end

--- Make the metatable of what stands in for r in a timer. It can only prepare calls of the purpose
-- "own_request", because there is no client whose request could be passed on.
function _M.background_metatable(o)
    local readers = {}
    add_readers(readers, o)
    local function permit(_, call, purpose)
        call.permitted = purpose == "own_request"
        return call.permitted
    end
    return { __index = { upstream = readers.upstream, refresh = readers.refresh, permit = permit } }
end

return _M
