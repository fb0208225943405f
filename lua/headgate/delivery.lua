--- Puts the parts of delivery/ together.
local sessions = require "headgate.delivery.sessions"
local supervision = require "headgate.delivery.supervision"
local tls = require "headgate.delivery.tls"

local _M = {}

--- @tparam table o what sessions.lua and supervision.lua take; ssl: ngx.ssl
-- @return the sessions, the pushed TLS settings, and the supervision
function _M.new(o)
    o.sessions, o.tls = sessions.new(o), o.state:kind("setting", tls.builder(o.ssl))
    return o.sessions, o.tls, supervision.new(o)
end

return _M
