--- The variables of a model.Program. Their values for one request are in r.snippet.values.
local template = require "headgate.pdk.template"
local unmapped = require("headgate.pdk.text").unmapped

local byte, format, gmatch, gsub = string.byte, string.format, string.gmatch, string.gsub
local find, lower, match, sub = string.find, string.lower, string.match, string.sub

local _M = {}

local NONE = {}
-- How many bytes of variables one request may copy: "set $a $a$a" doubles them.
local BUDGET = 1024 * 1024

local function hex(c) return format("%02x", byte(c)) end

--- Run a regex and keep its named groups. An error ends the request: the regex may be a ban.
-- @treturn table|nil the groups
function _M.match(r, subject, pattern)
    local groups, err = r.re.match(subject, pattern, "jo")
    if err then
        r:fail("regex-failed", "a regular expression of a snippet cannot be run: " .. err)
    end
    for name, value in pairs(groups or NONE) do
        if type(name) == "string" then
            r.snippet.values[lower(name)] = value or ""
        end
    end
    return groups
end

--- The value of the first model.AddressRule that holds the client, or nil.
function _M.by_address(r, list)
    local address = r.snippet.address
    if not address then
        local raw = unmapped(r.get("binary_remote_addr") or "")
        address = (#raw == 4 and "4" or #raw == 16 and "6" or "x") .. gsub(raw, ".", hex)
        r.snippet.address = address
    end
    for _, rule in ipairs(list) do
        if rule.first <= address and address <= rule.last then
            return rule.value
        end
    end
end

local function port(r)
    return match(r:authority(), ":(%d+)$") or r:scheme() == "https" and "443" or "80"
end

-- Those that ingress-nginx defines.
local OWN = {
    pass_port = port, pass_server_port = port,
    the_real_ip = template.reader("remote_addr"),
    connection_upgrade = template.reader("headgate_connection"),
    location_path = function(r) return r.route.steps.rules.path end,
    proxy_upstream_name = function(r)
        local source = r.route.made_by
        return source[2] .. "-" .. source[4] .. "-" .. source[5]
    end,
    auth_cookie = function(r) return r.auth and (r.auth.cookies or NONE)[1] end,
    ssl_client_escaped_cert = function(r)
        return r.client_certificate and r.get("ssl_client_escaped_cert")
    end,
}
for group = 1, 9 do
    OWN[tostring(group)] = function(r) return (r.snippet.groups or NONE)[group] end
end

--- The reader of a variable that describes the answer of auth-url, or nil.
local function of_auth(name)
    local header, cookie = match(name, "^upstream_http_(.+)"), match(name, "^upstream_cookie_(.+)")
    if header then
        return function(r) return (r.auth.kept or NONE)[header] end
    elseif name == "upstream_status" then
        return function(r) return tostring(r.auth.status) end
    end
    return cookie and function(r)
        for _, line in ipairs(r.auth.cookies or NONE) do
            if lower(sub(line, 1, #cookie + 1)) == cookie .. "=" then
                return match(line, "=([^;]*)")
            end
        end
    end
end

local function look_up(r, of)
    if of.networks then
        return _M.by_address(r, of.networks) or of.default(r)
    end
    local key, s = of.key(r), r.snippet
    local exact = (of.exact or NONE)[lower(key)]
    if exact then
        return exact(r)
    end
    for _, row in ipairs(key ~= "" and of.patterns or NONE) do
        local groups, before = _M.match(r, key, row.pattern), s.groups
        if groups then
            s.groups = groups
            local value = row.value(r)
            s.groups = before
            return value
        end
    end
    return of.default(r)
end

local function prepare_table(name, of, compile)
    of.key, of.default = compile(of.key), compile(of.default)
    for key, value in pairs(of.exact or NONE) do
        of.exact[key] = compile(value)
    end
    for _, row in ipairs(of.patterns or NONE) do
        row.value = compile(row.value)
    end
    return function(r)
        r.snippet.values[name] = look_up(r, of)
        return r.snippet.values[name]
    end
end

local function nothing() end

--- Prepare the variables of a program in place.
-- @treturn function function(text, escape, special), like template.compile; special(name) may give
--   another reader
-- @treturn table readers of the variables that must be kept before a filter changes the headers
function _M.compiler(program)
    local defined, kept = {}, {}

    local function reader(name)
        local read = OWN[name] or template.reader(name)
        if (find(name, "^http_") or find(name, "^cookie_") or name == "remote_user")
            and not (program.tables or NONE)[name] then
            kept[name] = read
        end
        return function(r)
            local s = r.snippet
            local value = s.values[name] or (defined[name] or read)(r) or ""
            s.copied = s.copied + #value
            if s.copied > BUDGET then
                r:fail("internal-error", "the variables of a snippet are too large")
                return ""
            end
            return value
        end
    end

    local function compile(text, escape, special)
        local readers = {}
        for name in gmatch(text, "%${([%w_]+)}") do
            readers[name] = special and special(name) or reader(name)
        end
        return template.compile(text, readers, escape)
    end

    for _, name in ipairs(program.variables or NONE) do
        defined[name] = nothing
    end
    for name, of in pairs(program.tables or NONE) do
        defined[name] = prepare_table(name, of, compile)
    end
    for name, text in pairs(program.fromAuth or NONE) do
        program.fromAuth[name] = compile(text, nil, of_auth)
    end
    return compile, kept
end

return _M
