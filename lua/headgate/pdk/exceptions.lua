--- Decides whether a request is exempt from a policy's access checks, for example through `except: [{path: /healthz}]`.
-- Backends interpret paths and methods in different ways. A request is exempt only if every interpretation is exempt, both
-- before and after the route's rewrites. In case of doubt, the checks apply (fail closed).
--
-- Start with find() at the end of the file. For each exception, it asks three questions about the request `r`:
--   1. Do the method, the host and the client IP match?
--   2. Is the request path under the exception's path, however a backend interprets it?
--   3. After the route's rewrites, does the request stay away from the backend's protected paths?
--
-- The "request path" is what the client asks for, and the "backend path" is what the backend receives. For example, a rewrite that strips
-- "/api" turns the request path /api/healthz into the backend path /healthz. An `except` list always names request paths.
-- In all functions, `check` is the configuration of one access check: check.policy names its policy, and check.except lists its exceptions.
local escape = require("headgate.http.spelling").escape
local readings = require "headgate.http.readings" -- lists the ways in which backends may interpret a path or a hostname
local rewrite_annotation = require "headgate.http.rewrite"
local reverse_routing = require "headgate.pdk.rewrites" -- finds the request paths that lead to a given backend path
local span = require "headgate.ffi.span"
local uris = require "headgate.pdk.target"

local byte, find, sub = string.byte, string.find, string.sub

local _M = {}

local SLASH = byte("/")
local STAR = byte("*")

local function is_at_or_below(path, prefix)
    local length = #prefix
    if path:sub(1, length) ~= prefix then
        return false
    end
    return #path == length or path:byte(length + 1) == SLASH
end

--- Report whether a rewrite could cause path traversal. A rewrite can turn any two dots in the path into a ".." segment. For example,
-- removing "/public/v" from /public/v../admin leaves ../admin.
local function may_traverse(route, path)
    local may_rewrite = route.rewrite -- the annotation rewrite-target
        or route.steps.rewrite -- the rewrite filter; route.steps holds the route's filters by name
        or route.steps.rules -- an nginx snippet
    return may_rewrite and find(path, "..", 1, true)
end

--- Report whether the request's path is under the exempt prefix. Two forms of the path must be under it. One is r.path, which nginx has
-- normalized, and which an nginx snippet may have changed since. The other is the path as the client sent it, in every interpretation.
local function request_is_under_prefix(prefix, r)
    if not is_at_or_below(r.path, prefix) then
        return false
    end
    local request_uri = r.get("request_uri")
    if byte(request_uri) ~= SLASH then -- not a plain path, so fail closed
        return false
    end
    -- For example, some backends interpret /public/..;/admin as /admin.
    local interpretations = readings.of_path(request_uri)
    if not interpretations then -- there are too many to test
        return false
    end
    for _, path in ipairs(interpretations) do
        if not is_at_or_below(path, prefix) or may_traverse(r.route, path) then
            return false
        end
    end
    -- A snippet may have put a ".." segment into r.path, which would lead out of the prefix.
    return not readings.has_parent_segment(tostring(r.path))
end

local function matches_host(wanted, r)
    local name = r.get("host") or ""
    if byte(wanted) ~= STAR then
        return name == wanted
    end
    -- A wildcard such as "*.example.com" matches by suffix. Refuse names such as "a@b.example.com", which backends may read differently.
    local suffix = sub(wanted, 2)
    return sub(name, -#suffix) == suffix and readings.is_plain_name(name)
end

--- Report whether a backend could find the parameter _method in a query string. All frameworks percent-decode the names. PHP also
-- drops leading spaces and reads "." as "_", and some frameworks accept "_method[]" or "[_method]".
-- @param query a string, a string-like span (span.lua), or nil
local function has_method_parameter(query)
    if not query then
        return false
    end
    -- Fast path: without percent-encoding, the word "method" would have to appear literally.
    if not query:find("%", 1, true) and not query:lower():find("method", 1, true) then
        return false
    end
    -- Visit the name of each parameter. Both "&" and ";" separate parameters.
    for name in tostring(query):gmatch("([^&;=]*)[^&;]*") do
        -- The pattern has three parts:
        --   ^[ +[]*     any number of leading spaces, "+" and "["
        --   [_.]method  "_method" or ".method"
        --   [][%z]      "]", "[" or a NUL byte. We append a "[", so that a name that simply ends here matches too.
        if find(uris.decode(name):lower() .. "[", "^[ +[]*[_.]method[][%z]") then
            return true
        end
    end
    return false
end

--- Report whether the request has a method override, which could make the backend treat a GET as a DELETE, for example.
function _M.overrides_method(r)
    local get = r.get
    local header = get("http_x_http_method_override") or get("http_x_http_method") or get("http_x_method_override")
    if header then
        return header
    elseif has_method_parameter(get("args", span.of)) then -- span.of reads the query without copying it
        return true
    end
    -- An nginx snippet may have replaced $args, and may still send the client's original query. So check that query too.
    local has_snippet = r.route.steps.rules
    return has_snippet and has_method_parameter(get("request_uri"):match("%?(.*)"))
end

local function matches_method(methods, r)
    local method = r.get("request_method")
    for _, wanted in ipairs(methods) do
        if method == wanted then
            return not _M.overrides_method(r)
        end
    end
    return false
end

--- Report whether a request matches an exception's method, host and client IP.
local function matches_apart_from_path(exception, r)
    -- An exception has one of two forms, which keep the methods in different places:
    --   { methods = { "GET" } }                                 for all clients
    --   { from = { addresses = name, methods = { "GET" } } }    only for the client IPs in the named address list
    local from_clients = exception.from
    local methods = (from_clients or exception).methods
    if methods and not matches_method(methods, r) then
        return false
    end
    if exception.host and not matches_host(exception.host, r) then
        return false
    end
    -- r:client_in returns nil if the address list is missing. Nobody is exempt then.
    return not from_clients or r:client_in(from_clients.addresses) == true
end
_M.matches_apart_from_path = matches_apart_from_path

--- Report whether the request would be exempt if its request path were `path`, which is a decoded path.
local function is_exempt_path(check, r, path)
    for _, exception in ipairs(check.except) do
        if matches_apart_from_path(exception, r) then
            if not exception.path then
                return true
            elseif is_at_or_below(path, exception.path) and not readings.has_parent_segment(path) then
                return true
            end
        end
    end
    return false
end
_M.is_exempt_path = is_exempt_path

--- Report whether a backend path is "protected", which means that a request path that is not exempt leads to it.
-- For example, a request for /admin needs a login, and reaches the backend path /admin. So that backend path is protected, and an exempt
-- request for /public/admin must not get there through a rewrite that strips "/public".
function _M.is_protected_backend_path(check, r, upstream, backend_path)
    -- The `except` list names request paths. But a backend path that matches the list too never counts as protected.
    if is_exempt_path(check, r, backend_path) then
        return false
    end
    -- `hosts` has the routing rules of each hostname that matches the request. has_load_failure says that some rules are unreadable.
    local hosts, has_load_failure = r:hosts()
    local interpretations = readings.of_path(escape(backend_path))
    if has_load_failure or not interpretations or readings.has_parent_segment(backend_path) then
        return true -- fail closed
    end
    for _, path in ipairs(interpretations) do
        -- Find the request paths that lead to this backend path, on any route with the same policy and Service. All of them must be exempt.
        for _, source in ipairs(reverse_routing.sources(hosts, check.policy, upstream, path)) do
            if not is_exempt_path(check, r, source.path) then
                return true
            end
        end
    end
    return false
end

--- Report whether the route's rewrite keeps the part of the path that makes the request exempt. Take "except: /api/healthz", where the
-- segment "healthz" is that part:
--   - A rewrite that strips "/api" keeps it. Exempt requests can reach only paths under /healthz on the backend, as the author intended.
--   - A rewrite that strips "/api/healthz" drops it. Exempt requests could reach any backend path: /api/healthz/admin becomes /admin.
-- In the first case, the request stays exempt even if a request that needs the check leads to the same backend path.
local function keeps_exempt_part(check, r, upstream, backend_path)
    local request_path = tostring(r.path)
    -- Find out which prefix the route replaces. Each `source` has a request path that leads to backend_path, and the replaced prefix of
    -- that path, such as { path = "/api/healthz", prefix = "/api" }.
    for _, source in ipairs(reverse_routing.sources(r:hosts(), check.policy, upstream, backend_path)) do
        local is_this_request = source.path == request_path
        -- If the replaced prefix ("/api") is not exempt, the request owes its exemption to the rest of its path, which the rewrite keeps.
        if is_this_request and not is_exempt_path(check, r, source.prefix) then
            return not readings.has_parent_segment(backend_path)
        end
    end
    return false
end

--- Return the decoded path that the backend will receive.
-- @treturn string
-- @treturn boolean|nil true if the path comes from the rewrite filter or from rewrite-target. Only these two rewrites are invertible, which
-- means that reverse_routing can find the request paths that lead to a backend path.
function _M.planned_backend_path(r)
    local route = r.route
    -- Three things can change the path, and the first that applies decides. The first is a filter that predicts the URI which it is going
    -- to send. route.plan holds the functions of the route's filters, and plan.target(r) returns that prediction.
    local uri_from_filter = route.plan and route.plan.target and route.plan.target(r)
    if uri_from_filter then
        return uris.decoded_path(uri_from_filter)
    elseif route.steps.rewrite then -- The second is the rewrite filter. uris.of returns the URI that it will produce.
        return uris.decoded_path(uris.of(r, route.steps.rewrite.path)), true
    elseif route.rewrite and not route.origin and not r.keeps_path then
        -- The third is the annotation rewrite-target (route.rewrite). It leaves the backend path alone if it redirects to another URL
        -- (route.origin), or if an nginx snippet has overridden it (r.keeps_path).
        local rewritten = tostring(rewrite_annotation.path(route.rewrite, r.captures))
        return (rewritten:gsub("//+", "/")), true
    end
    return tostring(r.path)
end

--- Report whether a request with an exempt path is still exempt after its path has been rewritten.
local function is_exempt_after_rewrite(check, r)
    local backend_path, is_invertible = _M.planned_backend_path(r)
    if not is_invertible then
        -- If nothing changes the path, the request stays exempt. Otherwise, we cannot tell which other requests lead to the new path, so
        -- that path must be on the `except` list itself.
        return r.path == backend_path or is_exempt_path(check, r, backend_path)
    end
    -- The request loses its exemption if it reaches a protected path on any upstream of the route, unless the rewrite keeps the exempt
    -- part.
    for _, upstream in ipairs(r.route.backends or { r.route.backend }) do
        local drops_exempt_part = not keeps_exempt_part(check, r, upstream, backend_path)
        if drops_exempt_part and _M.is_protected_backend_path(check, r, upstream, backend_path) then
            return false
        end
    end
    return true
end

--- Find the exception that exempts a request.
-- @tparam table r see pdk/request.lua
-- @treturn table|nil an element of check.except
-- @treturn boolean|nil true if an exception matches the requested path, but the rewritten path is not exempt
function _M.find(check, r)
    local lost_by_rewrite
    for _, exception in ipairs(check.except) do
        if matches_apart_from_path(exception, r) then
            if not exception.path then
                return exception
            elseif request_is_under_prefix(exception.path, r) then
                if is_exempt_after_rewrite(check, r) then
                    return exception
                end
                lost_by_rewrite = true
            end
        end
    end
    return nil, lost_by_rewrite
end

return _M
