--- Puts the parts of delivery/ together.
local sessions = require "headgate.upstream.affinity.sessions"
local supervision = require "headgate.upstream.policy.tries"
local tls = require "headgate.upstream.policy.tls"

local _M = {}

--- @tparam table o what sessions.lua and tries.lua take; ssl: ngx.ssl
-- @return the sessions, the pushed TLS settings, and the supervision
function _M.new(o)
    o.sessions, o.tls = sessions.new(o), o.state:kind("setting", tls.builder(o.ssl))
    return o.sessions, o.tls, supervision.new(o)
end

return _M
