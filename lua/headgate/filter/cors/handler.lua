--- Responds to CORS preflight requests, and adds CORS headers to responses (cors.Filter in Go). By default, the filter behaves like the
-- cors annotations of ingress-nginx. With conf.strict, it follows the Gateway API's rules.
--
-- To avoid copies, a long Origin is read as a view of nginx's memory (in_place). `join` and `look_up` work on both views and strings.
-- r.cors holds the allowed origin of the request `r`, and r:note adds a line to the output of `headgate explain`.
local text = require "headgate.pdk.text"

local concat, find, lower, match = table.concat, string.find, string.lower, string.match
local in_place, join, look_up = text.in_place, text.join, text.look_up

local _M = {}

local NO_CONTENT = 204
local DEFAULT_PORTS = { ["http://"] = ":80", ["https://"] = ":443" }
-- Lua patterns need a real string. A substring of a view is a real string if it has at most this many bytes.
local MAX_STRING = 127
local PERMISSION_HEADERS = {
    "Access-Control-Allow-Origin", "Access-Control-Allow-Credentials",
    "Access-Control-Expose-Headers",
}

--- Match an Origin against the allowed origins, where "*" stands for exactly one DNS label.
-- @treturn string|nil the value for Access-Control-Allow-Origin
local function match_origin(conf, origin)
    -- An Origin that contains "*" must not match a wildcard entry literally.
    if not origin or origin:find("*", 1, true) then
        return nil
    end
    local name = origin:lower()
    local found = look_up(conf.allowed, name)
    if not found then
        -- Replace the first label: "https://a.example.com" becomes "https://*.example.com". `dot` is the position of the first dot.
        local scheme, dot = match(name:sub(1, MAX_STRING), "^([%w+.-]+://)[%w-]+()%.")
        found = scheme and look_up(conf.allowed, join(scheme, "*", name:sub(dot)))
    end
    return found and tostring(origin) or nil
end

-- Check the length and the characters of a hostname. It is tested in two halves, so that each half is a real string.
local function is_valid_host(host)
    if #host == 0 or #host > 253 then -- the limit of DNS
        return false
    end
    return not find(host:sub(1, MAX_STRING), "[^%w._-]") and not find(host:sub(MAX_STRING + 1), "[^%w._-]")
end

--- Like match_origin, but for strict mode: "*" stands for any number of labels, and a default port is ignored.
local function match_origin_strict(conf, origin)
    if not origin then
        return origin
    elseif conf.allows_any_origin then
        return tostring(origin)
    end
    local name = origin:lower()
    local scheme = match(name:sub(1, MAX_STRING), "^https?://")
    if not scheme then
        return nil
    end
    -- Split "https://a.example:8443" into the host "a.example" and the port ":8443". Without a port, `port` is "".
    local colon = name:find(":", #scheme, true) or #name + 1
    local host, port = name:sub(#scheme + 1, colon - 1), name:sub(colon)
    if not is_valid_host(host) or #port > MAX_STRING or not find(port, "^:?%d*$") then
        return nil
    end
    if port == DEFAULT_PORTS[scheme] then
        port = ""
    end
    -- Try the exact origin, and then ever wider wildcards: "a.b.com", "*.b.com", "*.com" and "*".
    local found = look_up(conf.allowed, join(scheme, host, port))
    local dot = 1
    while dot and not found do
        dot = host:find(".", dot + 1, true)
        local parent = dot and host:sub(dot) or ""
        found = look_up(conf.allowed, join(scheme .. "*", parent, port))
    end
    return found and tostring(origin) or nil
end

--- Add Origin to the Vary header, so that caches do not serve one origin's response to another.
local function vary_on_origin(header)
    local existing = header["Vary"]
    if type(existing) == "table" then
        existing = concat(existing, ", ")
    end
    if not existing then
        header["Vary"] = "Origin"
    elseif not find("," .. lower(existing) .. ",", ",%s*origin%s*,") then
        header["Vary"] = existing .. ", Origin"
    end
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local hooks = {}

    function hooks.build(conf)
        conf.allowed = {}
        for _, origin in ipairs(conf.origins) do
            conf.allowed[origin] = true
        end
        conf.allows_any_origin = conf.allowed["*"]
        -- Decide whether to send a literal "*". Browsers reject that with credentials, so strict mode then echoes the Origin.
        conf.sends_wildcard = conf.allows_any_origin and not (conf.strict and conf.credentials)
    end

    --- Replace "*" by the value that the preflight asks for. Browsers do not treat "*" as a wildcard in requests with credentials, and
    -- it never covers Authorization.
    local function expand_wildcard(value, variable)
        if value == "*" then
            return get(variable)
        end
        return value
    end

    local function handle_request_strict(conf, r)
        local origin = get("http_origin", in_place)
        r.cors = conf.sends_wildcard and "*" or match_origin_strict(conf, origin)
        r:note(r.cors and "CORS headers are added to the response"
            or "no CORS headers: the Origin is missing or not in allowOrigins")
        -- A preflight is an OPTIONS request with Origin and Access-Control-Request-Method. Any other request goes on to the backend.
        if not origin or get("request_method") ~= "OPTIONS"
            or not get("http_access_control_request_method") then
            return
        end
        r:note("the gateway answers CORS preflight requests")
        if r.cors then
            local header = ngx.header
            header["Access-Control-Allow-Methods"] =
                expand_wildcard(conf.methods, "http_access_control_request_method")
            header["Access-Control-Allow-Headers"] =
                expand_wildcard(conf.headers, "http_access_control_request_headers")
            header["Access-Control-Max-Age"] = conf.maxAge
        end
        return r:answer(NO_CONTENT)
    end

    -- Return the value for Access-Control-Expose-Headers. With credentials, "*" is no wildcard, so list all response headers instead.
    local function exposed_headers(conf)
        if conf.expose ~= "*" or not conf.credentials then
            return conf.expose
        end
        local names = {}
        local response_headers = ngx.resp.get_headers(0) -- 0 lifts the limit on their number
        for name in pairs(response_headers) do
            names[#names + 1] = name
        end
        table.sort(names)
        return concat(names, ", ")
    end

    -- In strict mode, remove the backend's own CORS permissions from its response.
    function hooks.received(conf)
        if not conf.strict then
            return
        end
        for i = 1, #PERMISSION_HEADERS do
            ngx.header[PERMISSION_HEADERS[i]] = nil
        end
    end

    -- Runs before access control, because browsers send preflights without credentials.
    function hooks.first(conf, r)
        if conf.strict then
            return handle_request_strict(conf, r)
        end
        r.cors = conf.allows_any_origin and "*" or match_origin(conf, get("http_origin", in_place))
        if not r.cors then
            r:note("no CORS headers: the Origin is missing or not in cors-allow-origin")
        elseif get("request_method") == "OPTIONS" then
            r:note("the gateway answers CORS preflight requests (enable-cors)")
            return r:answer(NO_CONTENT)
        else
            r:note("CORS headers are added to the response")
        end
    end

    -- Add the CORS headers to every response, including the responses that the gateway generates.
    function hooks.header(conf, r)
        local header = ngx.header
        if not conf.sends_wildcard then
            vary_on_origin(header)
        end
        if not r.cors then
            return
        end
        header["Access-Control-Allow-Origin"] = r.cors
        if not conf.strict then
            header["Access-Control-Allow-Methods"] = conf.methods
            header["Access-Control-Allow-Headers"] = conf.headers
            header["Access-Control-Max-Age"] = conf.maxAge
        end
        if conf.credentials then
            header["Access-Control-Allow-Credentials"] = "true"
        end
        if conf.expose then
            header["Access-Control-Expose-Headers"] = conf.strict and exposed_headers(conf) or conf.expose
        end
    end

    return hooks
end

return _M
