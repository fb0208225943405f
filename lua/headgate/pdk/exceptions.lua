--- Decides whether a request is exempt from a policy's access checks, for example through `except: [{path: /healthz}]`.
-- Backends interpret paths and methods in different ways. A request is exempt only if every interpretation is exempt, both
-- before and after the route's rewrites. In case of doubt, the checks apply (fail closed).
--
-- Terms: `entry` is the configuration of one check, with the fields policy and except. `r` is the request (pdk/request.lua).
-- A "target" is the path that the backend receives. route.steps holds the route's filters, where `rules` stands for nginx snippets.
-- readings.of_path() lists the interpretations of a path. For example, some backends read /admin;x as /admin.
-- readings.has_parent_segment() detects ".." traversal.
local escape = require("headgate.http.spelling").escape
local readings = require "headgate.http.readings"
local rewrite = require "headgate.http.rewrite"
local rewrites = require "headgate.pdk.rewrites"
local span = require "headgate.ffi.span"
local targets = require "headgate.pdk.target"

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

--- Report whether a rewrite could cause path traversal. It can turn two dots anywhere in the path into a ".." segment.
-- For example, removing "/public/v" from /public/v../admin leaves ../admin.
-- A rewrite comes from the annotation rewrite-target (route.rewrite), from the rewrite filter, or from a snippet.
local function may_traverse(route, path)
    local may_rewrite = route.rewrite or route.steps.rewrite or route.steps.rules
    return may_rewrite and find(path, "..", 1, true)
end

--- Report whether the path is under the exempt prefix, both as the client sent it and after snippets have changed it.
local function covers_path(prefix, r)
    if not is_at_or_below(r.path, prefix) then
        return false
    end
    local request_uri = r.get("request_uri")
    local paths = byte(request_uri) == SLASH and readings.of_path(request_uri)
    if not paths then
        return false
    end
    for _, path in ipairs(paths) do
        if not is_at_or_below(path, prefix) or may_traverse(r.route, path) then
            return false
        end
    end
    return not readings.has_parent_segment(tostring(r.path))
end

local function covers_host(wanted, r)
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
        if find(targets.decode(name):lower() .. "[", "^[ +[]*[_.]method[][%z]") then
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
    elseif has_method_parameter(get("args", span.of)) then
        return true
    end
    -- A snippet may have replaced the query, and may still send the original one.
    return r.route.steps.rules and has_method_parameter(get("request_uri"):match("%?(.*)"))
end

local function covers_method(methods, r)
    local method = r.get("request_method")
    for _, wanted in ipairs(methods) do
        if method == wanted then
            return not _M.overrides_method(r)
        end
    end
    return false
end

--- Report whether a request matches an exception's client IP, host and method conditions.
-- An exception that is limited to client IPs stores its methods under "from" (see filter.Exception in Go).
local function applies(exception, r)
    local from = exception.from
    local methods = (from or exception).methods
    if methods and not covers_method(methods, r) then
        return false
    end
    if exception.host and not covers_host(exception.host, r) then
        return false
    end
    return not from or r:client_in(from.addresses) == true
end
_M.applies = applies

--- Report whether the request would be exempt if it had the given decoded path.
local function is_exempt_path(entry, r, path)
    for _, exception in ipairs(entry.except) do
        if applies(exception, r) then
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

--- Report whether a target is protected: some request path that is not exempt may lead to the same target on the same upstream. For
-- example, if the exempt /public/admin is rewritten to /admin, it reaches the same target as the protected /admin.
function _M.is_checked_target(entry, r, upstream, target)
    if is_exempt_path(entry, r, target) then
        return false
    end
    -- These are the hosts whose rules can match the request. `incomplete` is true if one of them could not be loaded.
    local hosts, incomplete = r:hosts()
    local paths = readings.of_path(escape(target))
    if incomplete or not paths or readings.has_parent_segment(target) then
        return true
    end
    for _, path in ipairs(paths) do
        -- rewrites.sources lists the request paths that the rules with this policy would turn into this backend path.
        for _, source in ipairs(rewrites.sources(hosts, entry.policy, upstream, path)) do
            if not is_exempt_path(entry, r, source.path) then
                return true
            end
        end
    end
    return false
end

--- Report whether the rewrite only replaces a prefix, and keeps the part of the path that makes the request exempt.
-- With "except: /api/healthz", the result is true for a rewrite that strips "/api", and false for one that strips "/api/healthz".
local function keeps_exempt_part(entry, r, upstream, target)
    local path = tostring(r.path)
    for _, source in ipairs(rewrites.sources(r:hosts(), entry.policy, upstream, target)) do
        -- source.prefix is the part of the path that the rewrite replaces.
        if source.path == path and not is_exempt_path(entry, r, source.prefix) then
            return not readings.has_parent_segment(target)
        end
    end
    return false
end

--- Return the decoded path that the backend will receive.
-- @treturn string
-- @treturn boolean|nil true if it comes from a rewrite that rewrites.lua can analyze
function _M.planned_target(r)
    local route = r.route
    -- A filter that will change the path later announces the result through its "target" hook.
    local target_from_filter = route.plan and route.plan.target and route.plan.target(r)
    if target_from_filter then
        return targets.decoded_path(target_from_filter)
    elseif route.steps.rewrite then
        return targets.decoded_path(targets.of(r, route.steps.rewrite.path)), true
    elseif route.rewrite and not route.origin and not r.keeps_path then
        -- Apply the annotation rewrite-target. It does not change the backend's path if it is a redirect to another URL (route.origin),
        -- or if a snippet has overridden it (r.keeps_path).
        local rewritten = tostring(rewrite.path(route.rewrite, r.captures))
        return (rewritten:gsub("//+", "/")), true
    end
    return tostring(r.path)
end

--- Report whether a request with an exempt path is still exempt after its path has been rewritten.
local function covers_target(entry, r)
    local target, is_analyzable = _M.planned_target(r)
    if not is_analyzable then
        return r.path == target or is_exempt_path(entry, r, target)
    end
    for _, upstream in ipairs(r.route.backends or { r.route.backend }) do
        if not keeps_exempt_part(entry, r, upstream, target)
            and _M.is_checked_target(entry, r, upstream, target) then
            return false
        end
    end
    return true
end

--- Find the exception that covers a request.
-- @tparam table r see pdk/request.lua
-- @treturn table|nil an element of entry.except
-- @treturn boolean|nil true if an exception matches the requested path, but the rewritten path is not exempt
function _M.find(entry, r)
    local lost_by_rewrite
    for _, exception in ipairs(entry.except) do
        if applies(exception, r) then
            if not exception.path then
                return exception
            elseif covers_path(exception.path, r) then
                if covers_target(entry, r) then
                    return exception
                end
                lost_by_rewrite = true
            end
        end
    end
    return nil, lost_by_rewrite
end

return _M
