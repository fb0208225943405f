-- Removes fields from JSON requests and responses. reshape.test.yaml pins what that takes of the
-- stable interface: add cases, and change none.
local function without(text, names)
    local document = assert(json.lossless.decode(text))
    for _, name in ipairs(names) do
        document[name] = nil
    end
    return json.lossless.encode(document)
end

return {
    schema = {
        request = { type = "list", items = { type = "string" } },
        response = { type = "list", items = { type = "string" } },
        body = { type = "string" },
        echo = { type = "string" },
    },

    access = function(r, config)
        if config.request then
            r:set_body(without(r:body(), config.request))
        elseif config.body then
            repeat
                r:set_body(config.body)
            until not r:arg("loop")
            r:set_header("X-Body", "[" .. r:body() .. "]")
        elseif config.echo then
            r:respond(200, json.decode(r:body())[config.echo])
        end
    end,

    header = function(r, config)
        if not config.response then
            r:skip_body()
        end
    end,

    body = function(r, config, piece, last)
        table.insert(r.ctx, piece)
        return last and without(table.concat(r.ctx), config.response) or ""
    end,
}
