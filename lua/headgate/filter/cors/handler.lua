--- Answers preflight requests and adds the CORS headers to responses (cors.Filter).
local text = require "headgate.pdk.text"

local concat, find, lower, match = table.concat, string.find, string.lower, string.match
local in_place, join, look_up = text.in_place, text.join, text.look_up

local _M = {}

local NO_CONTENT = 204
local USUAL_PORTS = { ["http://"] = ":80", ["https://"] = ":443" }
-- Patterns run on at most this many bytes of an Origin, which make a short string.
local PIECE = 127
local GRANTS = {
    "Access-Control-Allow-Origin", "Access-Control-Allow-Credentials",
    "Access-Control-Expose-Headers",
}

--- @treturn string|nil the value of Access-Control-Allow-Origin
local function allowed(conf, origin)
    if not origin or origin:find("*", 1, true) then
        return nil
    end
    local name = origin:lower()
    local found = look_up(conf.allowed, name)
    if not found then
        local scheme, dot = match(name:sub(1, PIECE), "^([%w+.-]+://)[%w-]+()%.")
        found = scheme and look_up(conf.allowed, join(scheme, "*", name:sub(dot)))
    end
    return found and tostring(origin) or nil
end

local function is_host(host)
    return #host > 0 and #host <= 253 and not find(host:sub(1, PIECE), "[^%w._-]")
        and not find(host:sub(PIECE + 1), "[^%w._-]")
end

--- Like allowed(), where a wildcard stands for any number of labels.
local function allowed_strictly(conf, origin)
    if conf.any or not origin then
        return origin and tostring(origin)
    end
    local name = origin:lower()
    local scheme = match(name:sub(1, PIECE), "^https?://")
    if not scheme then
        return nil
    end
    local colon = name:find(":", #scheme, true) or #name + 1
    local host, port = name:sub(#scheme + 1, colon - 1), name:sub(colon)
    if not is_host(host) or #port > PIECE or not find(port, "^:?%d*$") then
        return nil
    end
    port = port == USUAL_PORTS[scheme] and "" or port
    local found, dot = look_up(conf.allowed, join(scheme, host, port)), 1
    while dot and not found do
        dot = host:find(".", dot + 1, true)
        found = look_up(conf.allowed, join(scheme .. "*", dot and host:sub(dot) or "", port))
    end
    return found and tostring(origin) or nil
end

--- Keep caches from giving the response for one origin to another.
local function vary(header)
    local before = header["Vary"]
    if type(before) == "table" then
        before = concat(before, ", ")
    end
    if not before then
        header["Vary"] = "Origin"
    elseif not find("," .. lower(before) .. ",", ",%s*origin%s*,") then
        header["Vary"] = before .. ", Origin"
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
        conf.any = conf.allowed["*"]
        conf.star = conf.any and not (conf.strict and conf.credentials)
    end

    --- Browsers do not read "*" as a wildcard with credentials, nor ever for Authorization.
    local function spelled_out(value, variable)
        if value == "*" then
            return get(variable)
        end
        return value
    end

    local function first_strictly(conf, r)
        local origin = get("http_origin", in_place)
        r.cors = conf.star and "*" or allowed_strictly(conf, origin)
        r:note(r.cors and "CORS headers are added to the response"
            or "no CORS headers: the Origin is missing or not in allowOrigins")
        if not origin or get("request_method") ~= "OPTIONS"
            or not get("http_access_control_request_method") then
            return
        end
        r:note("the gateway answers CORS preflight requests")
        if r.cors then
            local header = ngx.header
            header["Access-Control-Allow-Methods"] =
                spelled_out(conf.methods, "http_access_control_request_method")
            header["Access-Control-Allow-Headers"] =
                spelled_out(conf.headers, "http_access_control_request_headers")
            header["Access-Control-Max-Age"] = conf.maxAge
        end
        return r:answer(NO_CONTENT)
    end

    local function exposed(conf)
        if conf.expose ~= "*" or not conf.credentials then
            return conf.expose
        end
        local names = {}
        for name in pairs((ngx.resp.get_headers(0))) do
            names[#names + 1] = name
        end
        table.sort(names)
        return concat(names, ", ")
    end

    function hooks.received(conf)
        for i = 1, conf.strict and #GRANTS or 0 do
            ngx.header[GRANTS[i]] = nil
        end
    end

    function hooks.first(conf, r)
        if conf.strict then
            return first_strictly(conf, r)
        end
        r.cors = conf.any and "*" or allowed(conf, get("http_origin", in_place))
        if not r.cors then
            r:note("no CORS headers: the Origin is missing or not in cors-allow-origin")
        elseif get("request_method") == "OPTIONS" then
            r:note("the gateway answers CORS preflight requests (enable-cors)")
            return r:answer(NO_CONTENT)
        else
            r:note("CORS headers are added to the response")
        end
    end

    function hooks.header(conf, r)
        local header = ngx.header
        if not conf.star then
            vary(header)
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
            header["Access-Control-Expose-Headers"] = conf.strict and exposed(conf) or conf.expose
        end
    end

    return hooks
end

return _M
