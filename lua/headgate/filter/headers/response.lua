--- Changes the headers of every response of a route (headers.Response in Go). The settings are:
--   set      pairs of a header name and a value; an empty value removes the header
--   edits    an optional list of further changes, each of the form { "set" | "add" | "remove", name, value }
--   summary  a text that describes the edits for `headgate explain`
local _M = {}

function _M.new()
    local hooks = {}

    function hooks.build(conf)
        local names = {}
        for i, header in ipairs(conf.set) do
            local name, value = header[1], header[2]
            names[i] = name
            -- Prepare the field header.value for hooks.header. It stays nil for an empty value, because assigning nil removes a header.
            if value ~= "" then
                header.value = value
            end
        end
        if conf.edits then
            conf.note = "response headers: " .. conf.summary
        else
            conf.note = "the response gets the headers " .. table.concat(names, ", ")
        end
    end

    function hooks.first(conf, r)
        r:note(conf.note)
    end

    function hooks.header(conf, r)
        if conf.edits then
            r.response.edit(conf.edits)
        end
        for i = 1, #conf.set do
            local header = conf.set[i]
            r.response.set(header[1], header.value)
        end
    end

    return hooks
end

return _M
