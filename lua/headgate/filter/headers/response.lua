--- Changes the headers of every response of a route (headers.Response in Go). The settings are:
--   set      pairs of a header name and a value; an empty value removes the header
--   edits    a list of { "set", "add" or "remove", name, value }
--   summary  describes the edits for `headgate explain`
local _M = {}

function _M.new()
    local hooks = {}

    function hooks.build(conf)
        local names = {}
        for i, header in ipairs(conf.set) do
            names[i] = header[1]
            header.value = header[2] ~= "" and header[2] or nil
            conf.hsts = conf.hsts or header[1]:lower() == "strict-transport-security" -- whether the route sets HSTS itself
        end
        conf.note = conf.edits and "response headers: " .. conf.summary
            or "the response gets the headers " .. table.concat(names, ", ")
    end

    function hooks.first(conf, r)
        r:note(conf.note) -- adds a line to the output of `headgate explain`
    end

    function hooks.header(conf, r)
        if conf.edits then
            r.response.edit(conf.edits)
        end
        for i = 1, #conf.set do
            ngx.header[conf.set[i][1]] = conf.set[i].value
        end
        if conf.hsts then
            r:replace_hsts() -- keeps nginx from adding its own HSTS header too
        end
    end

    return hooks
end

return _M
