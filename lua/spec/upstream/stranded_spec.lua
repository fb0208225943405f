describe("a stalled request", function()
    local function was_reset(changes)
        local case = setmetatable(changes, { __index = {
            phase = "sending", gone = true, peers = 2, tries = 2, location_retries = true, policy = "",
        } })
        local reset = false
        local fakes = {
            ["headgate.ffi.proxied_requests"] = {
                request_at = function() return { upstream = { peer = { tries = case.tries } } } end,
                variable = function() return case.policy end,
                age_ms = function() return 5000 end,
                peer_address = function() return "10.244.1.2:80" end,
            },
            ["headgate.ffi.download"] = { reset = function() reset = true end },
            ["headgate.ffi.peer"] = { used_keepalive = function() return case.reused end },
            ["headgate.ffi.stalled"] = {
                phase = function() return case.phase end,
                location_retries = function() return case.location_retries end,
            },
        }
        local load_module = assert(loadfile(package.searchpath("headgate.upstream.stranded", package.path)))
        setfenv(load_module, setmetatable({ require = function(name) return fakes[name] or require(name) end }, { __index = _G }))
        local upstream = { count = case.peers, runtime = { is_gone = function() return case.gone end } }
        load_module().new({
            state = { stamp = function() return 1 end }, upstreams = { get = function() return upstream end },
            spare = { given = true }, policy_tries = { will_retry = function() return case.route_retries end },
        }).move_request(1, "shop/web/80")
        return reset
    end

    it("is reset if another peer will get it", function()
        assert.is_true(was_reset({}))
        assert.is_true(was_reset({ tries = 1, reused = true }))
        assert.is_true(was_reset({ tries = 1, route_retries = true }))
    end)

    it("keeps waiting otherwise", function()
        for name, case in pairs({
            ["its peer has acknowledged it"] = { phase = false },
            ["its peer is still in use"] = { gone = false },
            ["no peer is left"] = { peers = 0 },
            ["the budget has granted no retry"] = { tries = 1 },
            ["its location forbids a retry"] = { location_retries = false },
            ["its route has no retry left"] = { route_retries = false },
            ["it has only one try"] = { policy = "5000,60000,60000,1,0" },
            ["the time for retries is over"] = { policy = "5000,60000,60000,3,4000" },
        }) do
            assert.is_false(was_reset(case), name)
        end
    end)
end)
