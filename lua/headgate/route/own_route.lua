--- Routes a filter's subrequest whose URL points back at this gateway, such as https://$host/oauth2/auth, directly to its backend.
-- If the subrequest went through a listener, it would lose the headers that describe the client. It would also come from the
-- gateway's own address, which an IP allow-list may trust.
local delegation = require "headgate.route.protection.delegation"
local filter_list = require "headgate.route.filter_list"
local rewrite = require "headgate.http.rewrite"
local split = require "headgate.route.split"

local find, gsub, match = string.find, string.gsub, string.match

local _M = {}

local NONE = {}
-- A subrequest that goes directly to the backend runs none of its route's filters, so each of them must be safe to skip. SKIPPABLE maps a
-- filter's name to true if skipping is always safe, to a function that decides, or to nil if it is never safe.
local SKIPPABLE = {}
for _, filter in ipairs(filter_list) do
    SKIPPABLE[filter.name] = filter.skippable or filter.handler.skippable
end

--- @treturn string|nil the end of the sentence "it leads to a route of this gateway that ..."
local function why_unusable(subrequest_route, r, path)
    local filters = subrequest_route.steps or NONE
    -- If the route's Service does not exist, its error_pages filter sends requests to the default backend instead. That backend may
    -- respond with 200, which must not count as successful authentication.
    local service_is_missing = (filters.error_pages or NONE).missing
    -- Compare with true, because a working route with checks or filters has the string "guarded" in this field.
    local rejects_all_requests = subrequest_route.unavailable == true
    local has_backend = subrequest_route.backend or subrequest_route.backends
    local cannot_serve = rejects_all_requests or service_is_missing or not has_backend
    if cannot_serve then
        return "has no backend"
    end
    for filter_name, conf in pairs(filters) do
        local skip_rule = SKIPPABLE[filter_name]
        local may_skip = skip_rule == true
        if skip_rule and not may_skip then
            may_skip = skip_rule(conf, r.route.steps[filter_name], path, r)
        end
        if not may_skip then
            return "has the step " .. filter_name .. " itself"
        end
    end
    -- The field `pool` names the pool of backend connections, which depends on the protocol and the TLS settings.
    -- Subrequests support only plain HTTP/1.1 (no pool) and HTTPS with the default TLS settings.
    if subrequest_route.pool and subrequest_route.pool ~= "_https" then
        return "needs another protocol or TLS identity"
    end
    local allow_list_name = subrequest_route.clients
    if allow_list_name and not r:client_in(allow_list_name) then
        return "is closed to this client"
    end
end

--- Route a subrequest, and change its fields target (the path and query), host and tls to what the backend expects.
-- @tparam string|nil class the Ingress class whose routes are searched. A class can have an IP address of its own, and the same
--   hostname can have different routes on each address. So the value depends on the address to which `hostname` resolves:
--     "internal"  the address of the class with that name
--     ""          the shared address, which serves all classes without an address of their own
--     nil         use the same class as the client's request
-- @treturn[1] string the ID of the upstream
-- @treturn[2] nil
-- @treturn[2] string error
function _M.find(deps, hostname, subrequest, r, class)
    local ngx = deps.ngx
    local path, args = match(subrequest.target, "^/?([^?]*)%??(.*)")
    -- "+" is escaped first, because unescape_uri would turn it into a space.
    path = "/" .. ngx.unescape_uri((gsub(path, "%+", "%%2B")))
    if find(path .. "/", "/../", 1, true) then
        return nil, "its path contains .."
    end
    class = class or r.host.class
    if class == "" then
        class = nil -- the router's value for the shared address
    end
    local host = deps.router:in_class(class):host(hostname, r.stamp)
    local subrequest_route, captures
    -- An unknown hostname leads to the catch-all host, whose name is "". Its backend may respond with 200 to everything, so a typo in the
    -- authentication URL would admit every client. Therefore accept the catch-all host only if the hostname is that of the client's
    -- request, as in the URL https://$host/oauth2/auth.
    if host and (host.name ~= "" or hostname == r.get("host")) then
        subrequest_route, captures = deps.router:match(host, path)
    end
    if not subrequest_route or delegation.is_foreign(subrequest_route.foreign or NONE, hostname) then
        return nil, "it leads to a route of this gateway that does not exist"
    end
    local reason = why_unusable(subrequest_route, r, path)
    if reason then
        return nil, "it leads to a route of this gateway that " .. reason
    end
    if subrequest_route.rewrite then
        local new_path, query = rewrite.build(subrequest_route.rewrite, captures, ngx.escape_uri)
        query = rewrite.join_query(query or "", args)
        subrequest.target = gsub(new_path, "[^/]+", ngx.escape_uri)
        if query ~= "" then
            subrequest.target = subrequest.target .. "?" .. query
        end
    end
    if subrequest_route.peerHost then
        subrequest.host = gsub(subrequest_route.peerHost, "%$host", function() return hostname end)
    end
    subrequest.tls = subrequest_route.pool ~= nil
    return subrequest_route.backend or split.pick(subrequest_route.backends, subrequest_route.bounds, deps.random)
end

return _M
