--- Sets headers of every response (model.ResponseHeaders).
local response_lines = require "headgate.ffi.response_lines"

local _M = {}

--- Apply a list of model.HeaderEdit to the response.
function _M.edit(edits)
    for i = 1, #edits do
        local action, name, value = edits[i][1], edits[i][2], edits[i][3]
        if action == "add" then
            response_lines.add(name, value)
        else
            response_lines.set(name, action == "set" and value or nil)
        end
    end
end

function _M.new(env)
    local ngx = env.ngx
    local hooks = {}

    function hooks.build(conf)
        local names = {}
        for i, header in ipairs(conf.set) do
            names[i] = header[1]
            header.value = header[2] ~= "" and header[2] or nil
            conf.hsts = conf.hsts or header[1]:lower() == "strict-transport-security"
        end
        conf.note = conf.edits and "response headers: " .. conf.summary
            or "the response gets the headers " .. table.concat(names, ", ")
    end

    function hooks.first(conf, r)
        r:note(conf.note)
    end

    function hooks.header(conf)
        if conf.edits then
            _M.edit(conf.edits)
        end
        for i = 1, #conf.set do
            ngx.header[conf.set[i][1]] = conf.set[i].value
        end
        if conf.hsts and env.get("headgate_secure") == "1" then
            ngx.var.headgate_secure = "" -- or nginx would add a second one
        end
    end

    return hooks
end

return _M
