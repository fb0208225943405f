--- Changes the path that the peer is asked for (rewrite.Filter).
local target = require "headgate.pdk.target"

local _M = {}

function _M.new()
    return { send = function(conf, r) target.send(r, target.text(r, conf.path)) end }
end

return _M
