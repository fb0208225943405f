--- The entries of filter/order.lua, each with its module loaded as "handler". A module that handles
-- only a part of its settings names the module for the next part, which gets an entry behind it.
local list = {}

local function add(entry, module)
    local handler = require("headgate.filter." .. module)
    list[#list + 1] = setmetatable({ handler = handler, ignored = handler.ignored },
        { __index = entry })
    if handler.followed_by then
        add(entry, handler.followed_by)
    end
end

for _, entry in ipairs(require "headgate.filter.order") do
    add(entry, entry.module)
end

return list
