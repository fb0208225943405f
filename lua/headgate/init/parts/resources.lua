--- Creates the object that reports the proxy's resource usage: connections, file descriptors, shared memory and disk space.
local core = require "headgate.init.parts.core"
local filtering = require "headgate.init.parts.filtering"
local overload = require "headgate.init.parts.overload"
local resources = require "headgate.control.resources"

return resources.new({
    ngx = ngx,
    meta = core.meta, -- the shared dict in which the workers publish their counts
    stores = core.stores, -- the key-value stores of the filters
    bodies = filtering.bodies, -- tracks the disk space that buffered bodies take
    connections = overload.usage, -- the connection counts of the workers
})
