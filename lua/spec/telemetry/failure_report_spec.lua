local failure_report = require "headgate.telemetry.failure_report"
local fixture = require "spec.support.fixture"
local reasons = require "headgate.telemetry.reason"

--- Let `fail` add failures, and return the groups that the daemon would get.
local function reported(variables, fail)
    local groups = {}
    local function rpush(_, _, lines)
        for line in lines:gmatch("[^\n]+") do
            groups[#groups + 1] = fixture.decode(line)
        end
        return true
    end
    local report = failure_report.new({
        dict = { rpush = rpush }, encode = fixture.encode, now = os.time,
        get = function(name) return variables[name] end,
        label = function() return variables.route end,
        exiting = function() return false end,
    })
    fail(report.add)
    report.flush()
    return groups
end

describe("the report of failures", function()
    local function fail_once(add) add(404, "no-route") end

    it("leaves out queries and path parameters", function()
        for _, target in ipairs({ "/cart?token=1", "/cart;jsessionid=1" }) do
            assert.equal("/cart", reported({ request_uri = target }, fail_once)[1].samples[1].path)
        end
    end)

    it("only counts the requests of a route that must not be logged", function()
        local group = reported({ headgate_log = "0" }, fail_once)[1]
        assert.equal(1, group.count)
        assert.is_nil(group.samples)
    end)

    it("stays small during a scan, and still describes an outage", function()
        local variables = {}
        local groups = reported(variables, function(add)
            for i = 1, 1000 do
                variables.route = "host" .. i
                add(404, "no-route")
            end
            add(503, "no-endpoints")
        end)
        local total = 0
        for _, group in ipairs(groups) do
            total = total + group.count
            assert.is_true(group.reason == "no-route" or #group.samples == 1)
        end
        assert.equal(1001, total)
        assert.equal(202, #groups)
    end)
end)

describe("an error response", function()
    it("cannot be sent without a known reason", function()
        assert.has_error(function() reasons.set_if_error({ var = {} }, 503) end)
        assert.has_error(function() reasons.set_if_error({ var = {} }, 503, "typo") end)
    end)
end)
