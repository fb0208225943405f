local failure_report = require "headgate.telemetry.failure_report"
local fixture = require "spec.support.fixture"
local reasons = require "headgate.telemetry.reason"

local function reported_groups(variables, add_failures)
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
    add_failures(report.add)
    report.flush()
    return groups
end

describe("the report of failures", function()
    local function fail_once(add) add(404, "no-route") end

    it("leaves out queries and path parameters", function()
        for _, target in ipairs({ "/cart?token=1", "/cart;jsessionid=1" }) do
            assert.equal("/cart", reported_groups({ request_uri = target }, fail_once)[1].samples[1].path)
        end
    end)

    it("has a count but no samples for a route whose logging is off", function()
        local group = reported_groups({ headgate_log = "0" }, fail_once)[1]
        assert.equal(1, group.count)
        assert.is_nil(group.samples)
    end)

    it("limits the groups during a flood of 404s, and still has a sample of a 503", function()
        local variables = {}
        local groups = reported_groups(variables, function(add)
            for i = 1, 1000 do
                variables.route = "host" .. i
                add(404, "no-route")
            end
            add(503, "no-endpoints")
        end)
        local total = 0
        for _, group in ipairs(groups) do
            total = total + group.count
            if group.reason ~= "no-route" then -- the group of the 503
                assert.equal(1, #group.samples)
            end
        end
        assert.equal(1001, total)
        assert.equal(202, #groups) -- 200 groups of 404s (the limit), one group for all other 404s, and the group of the 503
    end)
end)

describe("an error response", function()
    it("cannot be sent without a known reason", function()
        assert.has_error(function() reasons.set_if_error({ var = {} }, 503) end)
        assert.has_error(function() reasons.set_if_error({ var = {} }, 503, "typo") end)
    end)
end)
