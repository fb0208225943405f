local filters = require "headgate.route.filters"
local redirect = require "headgate.http.redirect"
local request = require "headgate.pdk.request"

--- Return the calls of two fake filters in order: "a.limit" is the limit hook of filter a, "forward" means that the request went to the
-- backend, and "503" is the runner's own response.
local function run(route)
    local calls, kinds = {}, {}
    local function record_call(what) calls[#calls + 1] = what end
    for i, name in ipairs({ "a", "b" }) do
        kinds[i] = { name = name, hooks = { early = function(conf) return conf.early end } }
        for _, hook in ipairs({ "first", "limit", "access", "choose", "send", "log" }) do
            kinds[i].hooks[hook] = function(conf)
                record_call(name .. "." .. hook)
                return conf.stop == hook
            end
        end
    end
    local runner = filters.new({
        metatable = request.metatable({}),
        kinds = kinds,
        place = function() return 1 end,
        state = { stamp = function() end },
        report = { failed = function(_, _, why) record_call(why) end },
    })
    local phase = {
        answer = record_call,
        forward = function() record_call("forward") end,
        clients = { get = function() end },
    }
    local r = { host = { name = "h" }, route = route, phase = phase }
    if runner.begin(r) and not runner.run_early(r) then
        runner.run()
    end
    runner.log()
    runner.log() -- a second call must do nothing
    return table.concat(calls, " ")
end

describe("filters", function()
    it("calls each hook once, in order", function()
        assert.equal("b.first b.limit b.access b.choose forward b.send b.log",
            run({ steps = { b = {} } }))
    end)

    it("runs during routing only if all filters are early", function()
        assert.equal("a.first a.limit a.access a.choose forward a.send",
            run({ steps = { a = { early = true } } }))
        -- Here only b is early. The calls of the log hooks show that the filters have not run during routing.
        assert.equal("a.first a.log b.log",
            run({ steps = { a = { stop = "first" }, b = { early = true } } }))
    end)

    it("stops at the filter that responds, but calls all log hooks", function()
        assert.equal("a.first b.first a.limit a.log b.log",
            run({ steps = { a = { stop = "limit" }, b = {} } }))
    end)

    it("fails closed if a filter is unknown", function()
        assert.equal("unknown step c", run({ steps = { a = {}, c = {} } }))
    end)

    it("fails closed if the IP allow-list is missing", function()
        -- The route refers to the allow-list "gone", which phase.clients.get does not find.
        assert.equal("a.first a.limit 503 a.log", run({ steps = { a = {} }, clients = "gone" }))
    end)
end)

describe("use-port-in-redirects", function()
    it("writes port 443, too", function()
        assert.equal("https://h:443/a", redirect.location({ withPort = true }, "h", "/a"))
        assert.equal("https://h:8443/a", redirect.location({ withPort = true }, "h", "/a", 8443))
    end)
end)
