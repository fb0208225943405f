--- Changes the headers of the request `r` before it is sent to the backend (headers.Request in Go). The settings are:
--   set         pairs of a header name and a value template, such as { "X-Site", "${host}" }
--   edits       a list of { "set", "add" or "remove", name, value }
--   summary     describes the edits for `headgate explain`
--   connection  the value for the Connection header
local headers = require "headgate.pdk.headers"
local url = require "headgate.pdk.url"

local _M = {}

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local hooks = {}

    function hooks.build(conf)
        for _, header in ipairs(conf.set) do
            header.fill = url.compile(header[2])
        end
    end

    function hooks.send(conf, r)
        for i = 1, #conf.set do
            local name, value = conf.set[i][1], conf.set[i].fill(r)
            headers.replace(r, name, value)
            if r.explaining then
                r:note("the pod gets " .. name .. ": " .. value)
            end
        end
        if conf.edits then
            headers.apply(r, #conf.edits)
            if r.explaining then
                r:note("request headers: " .. conf.summary)
            end
        end
        -- Do not change the Connection header of an upgrade request, such as a WebSocket handshake. $headgate_upgrade is empty for all
        -- other requests.
        if conf.connection and get("headgate_upgrade") == "" then
            ngx.var.headgate_connection = conf.connection
        end
    end

    return hooks
end

return _M
