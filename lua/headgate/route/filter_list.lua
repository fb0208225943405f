--- The list of all filters, in the order in which they run. Each entry has the fields from filter/order.lua, plus the loaded module
-- as `handler`. A filter may be split over several modules: `followed_by` then names the next module, which gets the next entry.
--
-- A filter is optional work on a request, such as CORS. For example, { name = "auth", module = "basicauth.handler" } gives two entries
-- with the name "auth": one for basicauth.handler, and one for forwardauth.handler, which that module names in `followed_by`.
local list = {}

local function add(entry, module)
    local handler = require("headgate.filter." .. module)
    -- The new list entry inherits every field from `entry`, except that it has its own `handler`. The handler may also override `ignored`.
    -- That field lists the settings to skip when the access checks of two routes are compared, such as the realm of a login.
    local own_fields = { handler = handler, ignored = handler.ignored }
    list[#list + 1] = setmetatable(own_fields, { __index = entry })
    if handler.followed_by then
        add(entry, handler.followed_by)
    end
end

for _, entry in ipairs(require "headgate.filter.order") do
    add(entry, entry.module)
end

return list
