--- Implements the annotations custom-http-errors and default-backend (errorpages.Filter in Go). Another upstream, conf.upstream, serves
-- the error pages for the listed statuses. With conf.standby, it also replaces a backend that has no endpoints. It receives the same
-- X-Code and similar headers as in ingress-nginx.
--
-- docs/internals/pdk.md describes the hooks and the request object `r`.
local headers = require "headgate.pdk.headers"

local _M = {}

local BAD_GATEWAY, UNAVAILABLE = 502, 503

--- Parse a list of statuses, such as "404,503", into a set.
function _M.statuses(text)
    local set = {}
    for status in text:gmatch("%d+") do
        set[tonumber(status)] = true
    end
    return set
end

--- A `header` hook that restores the real status where nginx reports a 502, for example 504 after a timeout. It is needed in nginx
-- locations that intercept errors, but neither 502 nor 504 (writeErrorPages in gateway/nginxconf).
function _M.correct_status(_, r)
    if ngx.status == BAD_GATEWAY and r:real_status(BAD_GATEWAY) ~= BAD_GATEWAY then
        ngx.status = r:real_status(BAD_GATEWAY)
    end
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local hooks = { header = _M.correct_status }

    local function set_error_headers(r, status)
        local set = headers.replace
        local source = r.route.made_by -- { kind, namespace, name, Service, port } of the route's object
        set(r, "X-Code", status)
        set(r, "X-Format", get("http_accept"))
        set(r, "X-Original-URI", get("request_uri"))
        set(r, "X-Namespace", source[2])
        set(r, "X-Ingress-Name", source[3])
        set(r, "X-Service-Name", source[4])
        set(r, "X-Service-Port", source[5])
    end

    function hooks.build(conf)
        conf.intercepts = _M.statuses(conf.statuses)
    end

    function hooks.first(conf, r)
        -- r.intercepts is the set of statuses that get an error page. A configuration snippet may already have set one that includes
        -- these.
        r.intercepts = r.intercepts or conf.intercepts
        if r.explaining and conf.statuses ~= "" then
            r:note("responses with status " .. conf.statuses .. " are replaced by those of "
                .. (conf.upstream or "the gateway"))
        end
    end

    function hooks.choose(conf, r)
        local id = r.backend or r.route.backend
        if not conf.standby or not id then
            return
        end
        -- Use the standby upstream if the route's Service does not exist (conf.missing) or has no endpoints, provided that the standby
        -- has endpoints itself. r:upstream returns nil for an upstream without endpoints.
        local backend_unavailable = conf.missing or not r:upstream(id)
        if backend_unavailable and conf.upstream and r:upstream(conf.upstream) then
            r.backend = conf.upstream
            set_error_headers(r, UNAVAILABLE)
            r:note("the Service has no endpoints, so default-backend answers")
        end
    end

    -- Fetch the error page for r.status from conf.upstream. Return false if this filter provides no page.
    function hooks.error(conf, r)
        if not conf.upstream or not conf.intercepts[r.status] then
            return false
        end
        -- Discard the request body. Otherwise nginx would first buffer it, even if it was rejected as too large.
        local discarded = pcall(ngx.req.discard_body)
        if not discarded then
            return false
        end
        set_error_headers(r, r.status)
        local args = get("args") or ""
        return r:divert({
            id = conf.upstream, target = args == "" and "/" or "/?" .. args,
            -- A Service that has access control must not receive a request that the gateway has denied.
            protected = conf.guarded,
            -- Without default-backend, the upstream is the errorBackend from the administrator's configuration.
            of_administrator = not conf.standby,
        })
    end

    return hooks
end

return _M
