--- Answers every request with a redirect (model.Redirect).
local without_slash = require("headgate.redirect").without_slash
local url = require "headgate.url"

local match = string.match

local _M = {}

local PORTS = { http = "80", https = "443" }

function _M.new(env)
    local get = env.get
    local hooks = {}

    function hooks.build(conf)
        conf.target = conf.to and url.compile(conf.to)
    end

    --- As in ingress-nginx, the port is always written and a trailing slash is dropped.
    local function on_host(r, host)
        local scheme = r:scheme()
        local port = match(r:authority(), ":(%d+)$") or PORTS[scheme]
        return scheme .. "://" .. host .. ":" .. port .. without_slash(get("request_uri"))
    end

    function hooks.first(conf, r)
        local location = conf.host and on_host(r, conf.host)
            or url.location(r, conf.target(r), conf.relative)
        return r:redirect(location, conf.status)
    end

    return hooks
end

return _M
