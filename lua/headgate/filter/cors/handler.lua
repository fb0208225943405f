--- Answers preflight requests and adds the CORS headers to responses (cors.Filter).
local concat, find, gsub, lower = table.concat, string.find, string.gsub, string.lower
local match, sub = string.match, string.sub

local _M = {}

local NO_CONTENT = 204
local USUAL_PORTS = { http = ":80", https = ":443" }
local GRANTS = {
    "Access-Control-Allow-Origin", "Access-Control-Allow-Credentials",
    "Access-Control-Expose-Headers",
}

--- @treturn string|nil the value of Access-Control-Allow-Origin
local function allowed(conf, origin)
    if not origin or find(origin, "*", 1, true) then
        return nil
    end
    local name = lower(origin)
    if conf.allowed[name] or conf.allowed[gsub(name, "://[%w-]+%.", "://*.", 1)] then
        return origin
    end
    return nil
end

--- Like allowed(), where a wildcard stands for any number of labels.
local function allowed_strictly(conf, origin)
    if conf.any then
        return origin
    end
    local scheme, host, port = match(lower(origin or ""), "^(https?)://([%w._-]+)%f[:%z](:?%d*)$")
    if not scheme or #host > 253 then
        return nil
    end
    port = port == USUAL_PORTS[scheme] and "" or port
    while not conf.allowed[scheme .. "://" .. host .. port] do
        if host == "*" then
            return nil
        end
        local dot = find(host, ".", sub(host, 1, 1) == "*" and 3 or 2, true)
        host = dot and "*" .. sub(host, dot) or "*"
    end
    return origin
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
        local origin = get("http_origin")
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
        r.cors = conf.any and "*" or allowed(conf, get("http_origin"))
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
