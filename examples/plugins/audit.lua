-- An audit log: for each request that may change data, this plugin posts a JSON record to an HTTP
-- collector. The client does not wait for that, and the record is lost if the collector is down.
return {
    schema = {
        url = { type = "url", required = true, doc = "where the reports are posted" },
        token = { type = "secret", doc = "a bearer token for the collector" },
        methods = { type = "list", items = { type = "string", pattern = "[A-Z]+" },
            default = { "POST", "PUT", "PATCH", "DELETE" }, doc = "the requests to report" },
    },

    -- The log hook runs after the response has been sent. `r` is the request, and `config` holds the
    -- settings that the schema describes. headgate provides the global `json` to all plugins.
    log = function(r, config)
        for _, method in ipairs(config.methods) do
            if r.method == method then
                -- r:send() posts in the background. It fails only if it cannot start the request.
                local sent, err = r:send(config.url, {
                    headers = {
                        ["Content-Type"] = "application/json",
                        Authorization = config.token and "Bearer " .. config.token,
                    },
                    body = json.encode({
                        time = os.date("!%Y-%m-%dT%H:%M:%SZ"), id = r.id, client = r.client,
                        user = r.claims and r.claims.sub, method = r.method, host = r.host,
                        path = r.path, status = r.status,
                    }),
                })
                if not sent then
                    r:log("warn", "a report is lost: " .. err)
                end
                return -- the method has matched, so the rest of the list does not matter
            end
        end
    end,
}
