--- Answers preflight requests and adds the CORS headers to responses (model.CORS).
local concat, find, gsub, lower = table.concat, string.find, string.gsub, string.lower

local _M = {}

local NO_CONTENT = 204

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

function _M.new(env)
    local ngx, get = env.ngx, env.get
    local hooks = {}

    function hooks.build(conf)
        conf.allowed = {}
        for _, origin in ipairs(conf.origins) do
            conf.allowed[origin] = true
        end
        conf.any = conf.allowed["*"]
    end

    function hooks.first(conf, r)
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
        if not conf.any then
            vary(header)
        end
        if not r.cors then
            return
        end
        header["Access-Control-Allow-Origin"] = r.cors
        header["Access-Control-Allow-Methods"] = conf.methods
        header["Access-Control-Allow-Headers"] = conf.headers
        header["Access-Control-Max-Age"] = conf.maxAge
        if conf.credentials then
            header["Access-Control-Allow-Credentials"] = "true"
        end
        if conf.expose then
            header["Access-Control-Expose-Headers"] = conf.expose
        end
    end

    return hooks
end

return _M
