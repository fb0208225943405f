local filters = require "headgate.route.filters"
local redirect = require "headgate.http.redirect"
local request = require "headgate.pdk.request"

--- Run a request through the steps "a" and "b"; a step ends it in the hook that conf.stop names.
-- @treturn string what was called, in order
local function run(route)
    local calls, kinds = {}, {}
    local function note(what) calls[#calls + 1] = what end
    for i, name in ipairs({ "a", "b" }) do
        kinds[i] = { name = name, hooks = { early = function(conf) return conf.early end } }
        for _, hook in ipairs({ "first", "limit", "access", "choose", "send", "log" }) do
            kinds[i].hooks[hook] = function(conf)
                note(name .. "." .. hook)
                return conf.stop == hook
            end
        end
    end
    local runner = filters.new({
        metatable = request.metatable({}),
        kinds = kinds, place = function() return 1 end, state = { stamp = function() end },
        report = { failed = function(_, _, why) note(why) end },
    })
    local phase = {
        write_head = function() end,
        answer = note, forward = function() note("forward") end, clients = { get = function() end },
    }
    local r = { host = { name = "h" }, route = route, phase = phase }
    if runner.begin(r) and not runner.run_early(r) then
        runner.run()
    end
    runner.log()
    runner.log()
    return table.concat(calls, " ")
end

describe("filters", function()
    it("calls each hook once, in order", function()
        assert.equal("b.first b.limit b.access b.choose forward b.send b.log",
            run({ steps = { b = {} } }))
    end)

    it("ends in the router's phase only if every step allows that", function()
        assert.equal("a.first a.limit a.access a.choose forward a.send",
            run({ steps = { a = { early = true } } }))
        assert.equal("a.first a.log b.log",
            run({ steps = { a = { stop = "first" }, b = { early = true } } }))
    end)

    it("stops at the step that answers, but logs for all", function()
        assert.equal("a.first b.first a.limit a.log b.log",
            run({ steps = { a = { stop = "limit" }, b = {} } }))
    end)

    it("serves nobody if a step is unknown", function()
        assert.equal("unknown step c", run({ steps = { a = {}, c = {} } }))
    end)

    it("serves nobody if the list of clients is missing", function()
        assert.equal("a.first a.limit 503 a.log", run({ steps = { a = {} }, clients = "gone" }))
    end)
end)

describe("use-port-in-redirects", function()
    it("writes port 443, too", function()
        assert.equal("https://h:443/a", redirect.location({ withPort = true }, "h", "/a"))
        assert.equal("https://h:8443/a", redirect.location({ withPort = true }, "h", "/a", 8443))
    end)
end)
