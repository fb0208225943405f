local upstream_report = require "headgate.telemetry.upstream_report"

describe("the report about upstreams", function()
    local report, sent, header_time, free_bytes

    before_each(function()
        sent, header_time, free_bytes = {}, 0.5, 100
        report = upstream_report.new({
            dict = { rpush = function() return 1 end, free_space = function() return free_bytes end, capacity = function() return 100 end },
            variables = { get = function() return "a:1" end, get_seconds = function() return header_time end },
            encode = function(value)
                sent[#sent + 1] = value
                return ""
            end,
            now = function() return 7.5 end,
        })
    end)

    local function observe(upstream_id, requests)
        for _ = 1, requests do
            report.observe(upstream_id)
        end
    end

    it("samples a quiet upstream beside a busy one, and the busy one again in the next period", function()
        for _ = 1, 16 do
            observe("busy", 1000)
            observe("quiet", 1)
            report.flush()
        end
        assert.same({ busy = { ["a:1"] = { 10, 20 } }, quiet = { ["a:1"] = { 0.5, 1 } } }, sent[1].samples)
        assert.same({ quiet = { ["a:1"] = { 0.5, 1 } } }, sent[2].samples)
        assert.same(sent[1].samples, sent[16].samples)
    end)

    it("takes a bounded number of samples from many upstreams", function()
        for i = 1, 1000 do
            observe("u" .. i, 1)
        end
        report.flush()
        assert.is_not_nil(sent[1].samples.u100)
        assert.is_nil(sent[1].samples.u101)
    end)

    it("sends retries once, and nothing for requests without a response", function()
        header_time = nil
        observe("u", 1)
        report.add_retries("u", 2, 1)
        report.add_retries("u", 1)
        report.flush()
        report.flush()
        assert.same({ { second = 7, retries = { u = 3 }, timeouts = { u = 1 }, samples = {} } }, sent)
    end)

    it("leaves half of the queue to failed requests", function()
        free_bytes = 50
        observe("u", 1)
        report.flush()
        assert.same({}, sent)
    end)
end)
