--- Creates the reporter of the proxy's finite resources.
local core = require "headgate.init.parts.core"
local filtering = require "headgate.init.parts.filtering"
local overload = require "headgate.init.parts.overload"
local resources = require "headgate.control.resources"

return resources.new({
    ngx = ngx, meta = core.meta, stores = core.stores, bodies = filtering.bodies,
    connections = overload.usage,
})
