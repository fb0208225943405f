return {
    schema = {
        header = { type = "string", default = "X-Tenant" },
        perMinute = { type = "integer", min = 1, required = true },
    },

    access = function(r, config)
        local tenant = r:header(config.header)
        if not tenant then
            r:respond(400, config.header .. " is missing\n")
        end
        r.ctx.left = config.perMinute - r:count(tenant, 1, 60)
        if r.ctx.left < 0 then
            r:respond(429, nil, { ["Retry-After"] = 60 })
        end
    end,

    header = function(r)
        r:set_response_header("X-Requests-Left", r.ctx.left and math.max(r.ctx.left, 0))
    end,
}
