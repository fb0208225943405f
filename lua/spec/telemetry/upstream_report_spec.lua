local upstream_report = require "headgate.telemetry.upstream_report"

describe("the report about upstreams", function()
    local report, sent, header_time, response_time, addresses, free_bytes

    before_each(function()
        sent, header_time, response_time, addresses, free_bytes = {}, 0.5, 0.5, "a:1", 100
        report = upstream_report.new({
            dict = { rpush = function() return 1 end, free_space = function() return free_bytes end, capacity = function() return 100 end },
            variables = {
                get = function() return addresses end,
                get_seconds = function(name)
                    return ({ upstream_header_time = header_time, upstream_response_time = response_time })[name]
                end,
            },
            encode = function(value)
                sent[#sent + 1] = value
                return ""
            end,
            now = function() return 7.5 end,
        })
    end)

    local function observe(upstream_id, requests)
        for _ = 1, requests do
            report.observe(upstream_id, 200)
        end
    end

    it("samples a quiet upstream beside a busy one", function()
        for _ = 1, 40 do
            observe("busy", 1000)
            observe("quiet", 1)
            report.flush()
        end
        for _, second in ipairs(sent) do
            assert.same({ busy = { ["a:1"] = { 25, 50, 50, 50, 0 } }, quiet = { ["a:1"] = { 0.5, 1, 1, 1, 0 } } }, second.samples)
        end
    end)

    it("blames server errors, retried tries and long waits on their endpoints", function()
        report.observe("u", 500)
        header_time, addresses = nil, "b:1, [::c]:1, a:1"
        report.observe("u", 404)
        addresses = "b:1, headgate_backend"
        report.observe("u", 502)
        addresses = "d:1"
        report.observe("u", 499)
        response_time = 3
        report.observe("u", 499)
        report.flush()
        assert.same({
            ["a:1"] = { 0.5, 1, 2, 1, 1 }, ["b:1"] = { 0, 0, 2, 0, 2 }, ["[::c]:1"] = { 0, 0, 1, 0, 1 }, ["d:1"] = { 0, 0, 2, 0, 1 },
        }, sent[1].samples.u)
    end)

    it("takes a bounded number of samples from many upstreams", function()
        for i = 1, 1000 do
            observe("u" .. i, 1)
        end
        report.flush()
        assert.is_not_nil(sent[1].samples.u150)
        assert.is_nil(sent[1].samples.u151)
    end)

    it("sends retries once, and nothing for requests without a try", function()
        header_time, addresses = nil, nil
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
