--- Implements the variables of nginx configuration snippets (model.Program in Go), including map, geo and auth_request_set. A "reader"
-- is a function that returns a variable's value for the request `r`. Values that were set during a request are in r.snippet.values,
-- and the captures of the last regex in r.snippet.groups. r.auth describes the response of the auth-url server, if one was called.
local template = require "headgate.pdk.template"
local unmap_ipv4 = require("headgate.pdk.text").unmapped

local byte, format, gmatch, gsub = string.byte, string.format, string.gmatch, string.gsub
local find, lower, match, sub = string.find, string.lower, string.match, string.sub

local _M = {}

local EMPTY = {}
local FAMILY_BY_LENGTH = { [4] = "4", [16] = "6" }
-- The total size of the variable values that one request may read. Without a limit, repeating "set $a $a$a" would exhaust the memory.
local MAX_COPIED_BYTES = 1024 * 1024

local function hex(c) return format("%02x", byte(c)) end

--- Run a regex, and store its named captures as variables. A regex error fails the request, because the regex may belong to a deny rule.
-- @treturn table|nil the captures
function _M.match(r, subject, pattern)
    local groups, err = r.re.match(subject, pattern, "jo")
    if err then
        r:fail("regex-failed", "a regular expression of a snippet cannot be run: " .. err)
    end
    for name, value in pairs(groups or EMPTY) do
        if type(name) == "string" then
            r.snippet.values[lower(name)] = value or ""
        end
    end
    return groups
end

--- Return the value of the first IP range (model.AddressRule) that contains the client IP, or nil. Addresses are compared as strings:
-- "4" or "6", followed by hex digits. For example, 192.0.2.1 is "4c0000201".
function _M.by_address(r, list)
    local address = r.snippet.address
    if not address then
        local raw = unmap_ipv4(r.get("binary_remote_addr") or "")
        -- A client without an IP address, as on a Unix socket, gets "x", which is in no range.
        local family = FAMILY_BY_LENGTH[#raw] or "x"
        address = family .. gsub(raw, ".", hex)
        r.snippet.address = address
    end
    for _, rule in ipairs(list) do
        if rule.first <= address and address <= rule.last then
            return rule.value
        end
    end
end

-- Return the port in the request's Host header, or else the default port of its scheme.
local function port(r)
    local explicit = match(r:authority(), ":(%d+)$")
    if explicit then
        return explicit
    end
    return r:scheme() == "https" and "443" or "80"
end

-- Readers for the variables that ingress-nginx defines, and for the regex captures $1 to $9.
local BUILT_IN = {
    pass_port = port, pass_server_port = port,
    the_real_ip = template.reader("remote_addr"),
    connection_upgrade = template.reader("headgate_connection"),
    location_path = function(r) return r.route.steps.rules.path end, -- the path of the Ingress rule
    proxy_upstream_name = function(r)
        local source = r.route.made_by -- { kind, namespace, name, Service, port }
        return source[2] .. "-" .. source[4] .. "-" .. source[5]
    end,
    auth_cookie = function(r) return r.auth and (r.auth.cookies or EMPTY)[1] end,
    ssl_client_escaped_cert = function(r)
        -- The flag is set only if the route's client certificate filter has accepted a certificate.
        return r.client_certificate and r.get("ssl_client_escaped_cert")
    end,
}
for group = 1, 9 do
    BUILT_IN[tostring(group)] = function(r) return (r.snippet.groups or EMPTY)[group] end
end

--- Return the reader of an $upstream_* variable in auth_request_set, where it refers to the auth-url response. Return nil for other names.
local function auth_response_reader(name)
    local header, cookie = match(name, "^upstream_http_(.+)"), match(name, "^upstream_cookie_(.+)")
    if header then
        return function(r) return (r.auth.kept or EMPTY)[header] end -- `kept` holds the saved response headers
    elseif name == "upstream_status" then
        return function(r) return tostring(r.auth.status) end
    elseif not cookie then
        return nil
    end
    return function(r)
        for _, line in ipairs(r.auth.cookies or EMPTY) do
            if lower(sub(line, 1, #cookie + 1)) == cookie .. "=" then
                return match(line, "=([^;]*)")
            end
        end
    end
end

-- Evaluate a geo block (by client IP) or a map block (by exact key, then by regex).
-- compile_map has already turned the block's key, default and values into functions of the request.
local function evaluate_map(r, map)
    if map.networks then
        return _M.by_address(r, map.networks) or map.default(r)
    end
    local key = map.key(r)
    local state = r.snippet
    local exact = (map.exact or EMPTY)[lower(key)]
    if exact then
        return exact(r)
    end
    local patterns = key ~= "" and map.patterns -- an empty key matches no regex
    for _, row in ipairs(patterns or EMPTY) do
        local groups = _M.match(r, key, row.pattern)
        if groups then
            local saved_groups = state.groups
            -- The row's captures are visible only while its value is expanded.
            state.groups = groups
            local value = row.value(r)
            state.groups = saved_groups
            return value
        end
    end
    return map.default(r)
end

-- Compile a map or geo block into a reader, which saves its result for the rest of the request.
local function compile_map(name, map, compile)
    map.key, map.default = compile(map.key), compile(map.default)
    for key, value in pairs(map.exact or EMPTY) do
        map.exact[key] = compile(value)
    end
    for _, row in ipairs(map.patterns or EMPTY) do
        row.value = compile(row.value)
    end
    return function(r)
        r.snippet.values[name] = evaluate_map(r, map)
        return r.snippet.values[name]
    end
end

-- The reader of a variable that the snippet declares, but has not set yet.
local function unset() end

--- Compile the variables of a program in place.
-- @treturn function compile(text, escape, special) turns a template such as "${host}/a" into a function of the request. special(name)
-- may return a reader that overrides the normal one.
-- @treturn table the readers of header variables, whose values must be saved before a filter changes the headers
function _M.compiler(program)
    -- custom_readers is for the variables that the snippet itself defines. It is filled below and consulted at run time, so maps can
    -- refer to each other in any order.
    local custom_readers, header_readers = {}, {}

    local function reader(name)
        local read = BUILT_IN[name] or template.reader(name)
        local is_from_header = find(name, "^http_") or find(name, "^cookie_") or name == "remote_user"
        local is_redefined = program.tables and program.tables[name] -- by a map or geo block
        if is_from_header and not is_redefined then
            header_readers[name] = read
        end
        return function(r)
            local state = r.snippet
            -- A value that was set or saved wins, then the snippet's definition, and then the standard variable.
            local read_unsaved = custom_readers[name] or read
            local value = state.values[name] or read_unsaved(r) or ""
            state.copied = state.copied + #value
            if state.copied > MAX_COPIED_BYTES then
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

    for _, name in ipairs(program.variables or EMPTY) do
        custom_readers[name] = unset
    end
    for name, map in pairs(program.tables or EMPTY) do
        custom_readers[name] = compile_map(name, map, compile)
    end
    for name, text in pairs(program.fromAuth or EMPTY) do -- auth_request_set
        program.fromAuth[name] = compile(text, nil, auth_response_reader)
    end
    return compile, header_readers
end

return _M
