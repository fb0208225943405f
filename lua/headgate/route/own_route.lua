--- Routes a filter's subrequest whose URL points back at this gateway, such as https://$host/oauth2/auth, directly to its backend.
-- If the subrequest went through a listener, it would lose the headers that describe the client. It would also come from the
-- gateway's own address, which an IP allow-list may trust.
local filter_list = require "headgate.route.filter_list"
local rewrite = require "headgate.http.rewrite"
local split = require "headgate.route.split"

local find, gsub, match = string.find, string.gsub, string.match

local _M = {}

local NONE = {}
-- A direct subrequest runs no filters. This maps a filter's name to true if skipping it is safe, or to a function that decides.
local SKIPPABLE = {}
for _, filter in ipairs(filter_list) do
    SKIPPABLE[filter.name] = filter.skippable or filter.handler.skippable
end

--- Check whether a subrequest for `path` may go directly to the backend of `route`. `r` is the client's request.
-- @treturn string|nil why the route cannot take the request
local function why_unusable(route, r, path)
    -- route.steps holds the route's filters. If the Service is missing, the error_pages filter sends requests to the default backend,
    -- whose 200 must not count as successful authentication.
    local pages = (route.steps or NONE).error_pages or NONE
    local has_backend = route.backend or route.backends
    if route.unavailable == true or pages.missing or not has_backend then
        return "has no backend"
    end
    for name, conf in pairs(route.steps or NONE) do
        local skippable = SKIPPABLE[name]
        -- A function also gets the filter's settings on the client's route, to see whether the client has passed the same check.
        if skippable and skippable ~= true then
            skippable = skippable(conf, r.route.steps[name], path, r)
        end
        if not skippable then
            return "has the step " .. name .. " itself"
        end
    end
    -- route.pool names the pool of backend connections, which depends on the protocol and the TLS settings.
    -- Subrequests support only plain HTTP/1.1 (no pool) and HTTPS with the default TLS settings.
    if route.pool and route.pool ~= "_https" then
        return "needs another protocol or TLS identity"
    end
    if route.clients and not r:client_in(route.clients) then -- route.clients names the route's IP allow-list
        return "is closed to this client"
    end
end

--- Route a request, and change its target, host and tls to what the backend expects.
-- @tparam table deps
--   ngx     the ngx API
--   router  finds hosts and routes
--   random  works like math.random
-- @tparam string name the hostname in the URL
-- @tparam table request the subrequest, in the format of upstream/client.lua
-- @tparam table r the request object of the client's request
-- @tparam string|nil class the Ingress class to whose address the name resolves, or "" for a shared address.
--   If it is nil, the class of the client's request is used.
-- @treturn[1] string the ID of the upstream
-- @treturn[2] nil
-- @treturn[2] string error
function _M.find(deps, name, request, r, class)
    local ngx = deps.ngx
    local path, args = match(request.target, "^/?([^?]*)%??(.*)") -- "/a/b?c=d" gives "a/b" and "c=d"
    -- Decode the path. "+" is escaped first, because unescape_uri would turn it into a space.
    path = "/" .. ngx.unescape_uri((gsub(path, "%+", "%%2B")))
    if find(path .. "/", "/../", 1, true) then
        return nil, "its path contains .."
    end
    class = class or r.host.class
    if class == "" then
        class = nil
    end
    -- r.stamp identifies the version of the routing state that the client's request uses.
    local host = deps.router:in_class(class):host(name, r.stamp)
    local route, captures
    -- Use the catch-all host (name "") only for the client's own hostname. Its backend may respond with 200 to everything.
    if host and (host.name ~= "" or name == r.get("host")) then
        route, captures = deps.router:match(host, path)
    end
    if not route then
        return nil, "it leads to a route of this gateway that does not exist"
    end
    local reason = why_unusable(route, r, path)
    if reason then
        return nil, "it leads to a route of this gateway that " .. reason
    end
    if route.rewrite then
        local new_path, query = rewrite.build(route.rewrite, captures, ngx.escape_uri)
        query = rewrite.join_query(query or "", args)
        request.target = gsub(new_path, "[^/]+", ngx.escape_uri) -- escapes each segment
        if query ~= "" then
            request.target = request.target .. "?" .. query
        end
    end
    if route.peerHost then -- the Host header that is configured for the backend
        request.host = gsub(route.peerHost, "%$host", function() return name end)
    end
    request.tls = route.pool ~= nil -- why_unusable has rejected all pools except "_https"
    -- A route has one backend, or several, of which one is picked at random. route.bounds holds their cumulative weights.
    return route.backend or split.pick(route.backends, route.bounds, deps.random)
end

return _M
