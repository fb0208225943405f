--- Answers every request with a redirect (redirect.Filter).
local target = require "headgate.pdk.target"
local text = require "headgate.pdk.text"
local url = require "headgate.pdk.url"

local host_name, match, without_slash = text.host_name, string.match, text.without_slash

local _M = {}

local PORTS = { http = "80", https = "443" }

function _M.new(pdk)
    local get = pdk.get
    local hooks = {}

    function hooks.build(conf)
        conf.target = conf.to and url.compile(conf.to)
        conf.args = conf.url and conf.url.query and conf.url.query:sub(2)
    end

    --- As in ingress-nginx, the port is always written and a trailing slash is dropped.
    local function on_host(r, host)
        local scheme = r:scheme()
        local port = match(r:authority(), ":(%d+)$") or PORTS[scheme]
        local uri = without_slash(get("request_uri", text.in_place))
        return text.join(scheme .. "://" .. host .. ":" .. port, uri)
    end

    --- The port of the listener, or that of a trusted proxy in front of it.
    local function client_port(r)
        local port = r.explaining and get("proxy_protocol_server_port")
            or get("headgate_sent_x_forwarded_port")
        return match(port or "", "^%d+")
    end

    --- A redirect.URL waits for access control. The URL is absolute, so no path can name a host.
    function hooks.choose(conf, r)
        local change = conf.url
        local scheme, host = change.scheme or r:scheme(), change.host or host_name(r:authority())
        if not host then
            return r:answer(400, "bad-request")
        end
        local port = change.port or not change.scheme and client_port(r)
        if port and port ~= PORTS[scheme] then
            host = host .. ":" .. port
        end
        local path = target.text(r, change.path, conf.args)
        local location = text.join(scheme .. "://" .. host, path, change.fragment)
        return r:redirect(location, conf.status)
    end

    function hooks.first(conf, r)
        if conf.url then
            return
        end
        local location = conf.host and on_host(r, conf.host)
            or url.location(r, conf.target(r), conf.relative)
        return r:redirect(location, conf.status)
    end

    return hooks
end

return _M
