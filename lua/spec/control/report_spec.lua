local Report = require "headgate.control.report"

describe("report", function()
    local now, written, report

    local function errors()
        report:write()
        return written.errors
    end

    before_each(function()
        now = 0
        report = Report.new({
            meta = { safe_set = function(_, _, value) written = value end },
            now = function() return now end, encode = function(value) return value end,
        })
    end)

    it("forgets the error of a request three minutes after the last one", function()
        report:request_failed("host/a", "slow")
        now = 100
        report:request_failed("host/a", "slow")
        now = 279
        assert.same({ "host/a: slow" }, errors())
        now = 280
        assert.same({}, errors())
    end)

    it("keeps the error of an object until that is fine", function()
        report:failed("host/a", "unusable")
        report:request_failed("host/a", "slow")
        now = 1000
        assert.same({ "host/a: unusable" }, errors())
        report:request_failed("host/a", "slow")
        report:fine("host/a")
        assert.same({}, errors())
    end)
end)
