--- Finds the hosts to which browsers may send the session cookie of a login. A browser sends it
-- with every path and to every port of a host name, so it also arrives at routes without the login,
-- which may belong to another namespace. The daemon pushes the names (gateway/luastate/logins.go).
local _M = {}

local NONE = {}

--- Call visit with each wildcard that covers a name. For "a.b.c", those are "*.b.c", "*.c" and "".
local function each_wildcard(name, visit)
    for dot in name:gmatch("()%.") do
        visit("*" .. name:sub(dot))
    end
    visit("")
end

-- `names` is the set of names with a login. `wildcards_above` is the set of all wildcards that cover one of them.
local function build_index(names)
    local index = { names = {}, wildcards_above = {} }
    for _, name in ipairs(names) do
        index.names[name] = true
        each_wildcard(name, function(wildcard) index.wildcards_above[wildcard] = true end)
    end
    return index
end

--- Can a host get requests for a name that has a login? Either side may be a wildcard.
-- @tparam table|nil settings the pushed object "global"
-- @tparam string name of the host
function _M.includes(settings, name)
    if not (settings or NONE).loginHosts then
        return false
    end
    settings.login_index = settings.login_index or build_index(settings.loginHosts)
    local index = settings.login_index
    -- The host is a login's name or a wildcard that covers one. Or, in the next line, a login's wildcard covers the host.
    local found = index.names[name] or index.wildcards_above[name]
    each_wildcard(name, function(wildcard) found = found or index.names[wildcard] end)
    return found == true
end

return _M
