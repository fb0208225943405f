local Report = require "headgate.control.report"

-- Each nginx worker publishes its errors by configuration object, such as "host/a". failed() records that the object itself is unusable,
-- and request_failed() records an error during a single request. The report lists one error per object, and prefers the first kind.
describe("a worker's status report", function()
    local now, written, report

    -- Publish the report, and return the errors that it lists.
    local function errors()
        report:write()
        return written.errors
    end

    before_each(function()
        now = 0
        report = Report.new({
            -- This fake of the shared dict captures the published report.
            meta = { safe_set = function(_, _, value) written = value end },
            now = function() return now end, encode = function(value) return value end,
        })
    end)

    it("drops a request error 180 seconds after its last occurrence", function()
        report:request_failed("host/a", "slow")
        now = 100
        report:request_failed("host/a", "slow")
        now = 279
        assert.same({ "host/a: slow" }, errors())
        now = 280
        assert.same({}, errors())
    end)

    it("keeps the error of an object until it is cleared", function()
        report:failed("host/a", "unusable")
        report:request_failed("host/a", "slow")
        now = 1000
        assert.same({ "host/a: unusable" }, errors())
        report:request_failed("host/a", "slow")
        report:clear_error("host/a")
        assert.same({}, errors())
    end)
end)
