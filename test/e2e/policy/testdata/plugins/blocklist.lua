-- Keeps a list of networks and a token up to date. blocklist.test.yaml pins what that takes of the
-- stable interface: add cases, and change none.
return {
    schema = {
        url = { type = "url", required = true },
        office = { type = "network", default = "10.0.0.0/8" },
        mistake = { type = "boolean" },
    },

    task = function(t, config)
        if config.mistake then
            t:header("Host")
        end
        assert(t:set_shared("token", assert(t:call(config.url)).headers["x-token"], 3600))
        assert(t:each_line(config.url, nil, function(line)
            local network, reason = line:match("^(%S+) (.*)")
            assert(t:set_network("list", network, reason, 3600))
        end))
    end,

    access = function(r, config)
        r:respond(200, table.concat({
            tostring(r:match_network("list")), tostring(r:match_network("list", r:arg("ip") or "")),
            tostring(r:get_shared("token")), tostring(net.contains(config.office, r.client)),
        }, ", "))
    end,
}
