--- A label is the string that identifies a route or an upstream in the metrics. It is not a Prometheus label.
local find, format = string.find, string.format

local _M = {}

--- The prefix of an upstream's label. A route's label begins with a hostname instead.
_M.UPSTREAM_LABEL_PREFIX = "\1"

--- Return the label of a route. It has lines for the hostname, the object, the Service and the port: "shop.example.com\nshop/web\nweb\n80".
-- Valid names contain no line feed. If one occurs anyway, it is replaced by a space.
-- @tparam table|nil source the route's origin as { kind, namespace, name, service, port }, or nil for the label of the host itself.
--   An example is { "Ingress", "shop", "web", "web", "80" }.
function _M.label(host, source)
    local function one_line(s)
        return (tostring(s or ""):gsub("\n", " "))
    end
    if not source then
        return one_line(host) .. "\n\n\n"
    end
    local kind, namespace, object_name, service, port = source[1], source[2], source[3], source[4], source[5]
    local name = ""
    if object_name and object_name ~= "" then
        name = namespace .. "/" .. object_name
    end
    local label = format("%s\n%s\n%s\n%s", one_line(host), one_line(name), one_line(service), one_line(port))
    -- An Ingress has no kind in its label. Counters are stored under the label, so adding one would reset them in an upgrade.
    if name == "" or kind == "Ingress" then
        return label
    end
    return label .. "\n" .. one_line(kind)
end

function _M.host_of(label)
    local line_feed = find(label, "\n", 1, true)
    return label:sub(1, line_feed - 1)
end

--- Return the namespace of a route's object, and its Service as "namespace/name". Each is nil if the label has none.
function _M.owner_of(label)
    local namespace, service = label:match("^[^\n]*\n([^/\n]+)/[^\n]*\n([^\n]*)")
    if not namespace or service == "" then
        return namespace, nil
    end
    local is_in_other_namespace = find(service, "/", 1, true)
    return namespace, is_in_other_namespace and service or namespace .. "/" .. service
end

--- Return the namespace of a route's object, and the object as "namespace/name". Both are "" if the label has none.
-- This may run for each request, so it uses no pattern, which LuaJIT cannot compile.
function _M.object_of(label)
    local first = find(label, "\n", 1, true) + 1
    local object = label:sub(first, find(label, "\n", first, true) - 1)
    local slash = find(object, "/", 1, true) or 1
    return object:sub(1, slash - 1), object
end

function _M.upstream_of(label)
    if label:sub(1, #_M.UPSTREAM_LABEL_PREFIX) == _M.UPSTREAM_LABEL_PREFIX then
        return label:sub(#_M.UPSTREAM_LABEL_PREFIX + 1)
    end
end

function _M.has_label(host, label)
    if _M.label(host.name) == label then
        return true
    end
    for _, route in ipairs(host) do
        if route.label == label then
            return true
        end
        local canaries = route.steps and route.steps.canary
        for _, canary in ipairs(canaries and canaries.list or {}) do
            if _M.label(host.name, canary.source) == label then
                return true
            end
        end
    end
    return false
end

return _M
