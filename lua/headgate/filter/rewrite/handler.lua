--- Rewrites the path that is sent to the backend (rewrite.Filter in Go). For example, conf.path = { prefix = "/a", to = "/c" } turns
-- /a/b into /c/b.
local target = require "headgate.pdk.target"

local _M = {}

function _M.new()
    -- The hook `send` runs just before the request `r` is forwarded. target.text computes the new path and query, and target.send
    -- applies them.
    return { send = function(conf, r) target.send(r, target.text(r, conf.path)) end }
end

return _M
