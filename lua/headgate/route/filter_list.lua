--- The list of all filters, in the order in which they run. Each entry has the fields from filter/order.lua, plus the loaded module
-- as `handler`. A filter may be split over several modules: `followed_by` then names the next module, which gets the next entry.
local list = {}

local function add(entry, module)
    local handler = require("headgate.filter." .. module)
    -- `ignored` names the settings that make no difference when the access checks of two routes are compared.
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
