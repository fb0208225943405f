--- Loads a plugin (plugins.Code).
local budget = require "headgate.filter.plugins.budget"
local library = require "headgate.filter.plugins.library"

local _M = {}

--- Compile a plugin, and run what stands outside of its hooks.
-- @tparam table pushed name, source, hooks, and finite if it cannot loop
-- @treturn[1] table the hooks by name, and finite
-- @treturn[2] nil
-- @treturn[2] string the error, which begins with file and line if they are known
function _M.load(pushed)
    local file = pushed.name .. ".lua"
    local chunk, err = load(pushed.source, budget.MARK .. file, "t", library.new())
    if not chunk then
        return nil, err
    end
    if not pushed.finite then
        jit.off(chunk, true)
    end
    local ok, plugin = budget.run(false, chunk)
    if not ok then
        return nil, plugin
    end
    local code = { finite = pushed.finite == true }
    for _, name in ipairs(pushed.hooks) do
        code[name] = type(plugin) == "table" and rawget(plugin, name)
        if type(code[name]) ~= "function" then
            return nil, ("%s: the hook %s is not a function"):format(file, name)
        end
    end
    return code
end

return _M
