--- Decides whether the "except" of a policy covers a request. It must cover every way in which a
-- backend may read the request. Where that is in doubt, the checks of the policy apply.
local readings = require "headgate.http.readings"

local byte, find, sub = string.byte, string.find, string.sub

local _M = {}

local SLASH, STAR = byte("/"), byte("*")

local function is_below(path, prefix)
    local length = #prefix
    return path:sub(1, length) == prefix and (#path == length or path:byte(length + 1) == SLASH)
end

--- A rewrite can make a ".." of two dots anywhere in the path.
local function may_climb(route, path)
    return (route.rewrite or route.steps.rewrite or route.steps.rules) and find(path, "..", 1, true)
end

--- The path must be covered as the client wrote it, and as snippets have changed it.
local function covers_path(prefix, r)
    if not is_below(r.path, prefix) then
        return false
    end
    local target = r.get("request_uri")
    local paths = byte(target) == SLASH and readings.of_path(target)
    if not paths then
        return false
    end
    for _, path in ipairs(paths) do
        if not is_below(path, prefix) or may_climb(r.route, path) then
            return false
        end
    end
    return not readings.climbs(tostring(r.path))
end

local function covers_host(wanted, r)
    local name = r.get("host") or ""
    if byte(wanted) ~= STAR then
        return name == wanted
    end
    return sub(name, 1 - #wanted) == sub(wanted, 2) and readings.is_plain_name(name)
end

--- Frameworks take the method from these headers, or from the parameter _method.
function _M.overrides_method(r)
    local get = r.get
    return get("http_x_http_method_override") or get("http_x_http_method")
        or get("http_x_method_override") or get("arg__method")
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

--- @tparam table entry policy and except, as filter.Origin pushes them
-- @tparam table r see pdk/request.lua
function _M.cover(entry, r)
    for _, e in ipairs(entry.except) do
        if (not e.methods or covers_method(e.methods, r)) and (not e.host or covers_host(e.host, r))
            and (not e.path or covers_path(e.path, r)) then
            if e.host then
                r:pin_host()
            end
            if r.explaining and r.noted_exception ~= entry.policy then
                r.noted_exception = entry.policy
                r:note("the except of EdgePolicy " .. entry.policy .. " lifts its checks")
            end
            return true
        end
    end
    return false
end

return _M
