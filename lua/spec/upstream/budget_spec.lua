-- Tests the retry budget. By default it allows retries for 20 % of the requests, plus 3 per second.
-- began() counts a request, began() and promise() say whether a retry may follow, and spend() pays for the retry.
local budget = require "headgate.upstream.budget"
local peers_fixture = require "spec.support.peers_fixture"

describe("retry budget", function()
    local clock, dict

    before_each(function()
        clock = peers_fixture.clock()
        dict = peers_fixture.dict(clock)
    end)

    local function new_budget(settings)
        local retry_budget = budget.new({ dict = dict, now = clock.now }, "u", 0, clock.at)
        retry_budget:configure(settings)
        return retry_budget
    end

    --- Send `rate` requests per second that all fail, each with up to two retries.
    -- Returns the total number of attempts, and the number of retries that were promised but then denied.
    local function send_failing_requests(retry_budget, requests, rate)
        local attempts, denied = 0, 0
        for _ = 1, requests do
            clock.at = clock.at + 1 / rate
            attempts = attempts + 1
            local promised = retry_budget:began()
            for _ = 1, 2 do
                if not promised then
                    break
                end
                if not retry_budget:spend() then
                    denied = denied + 1
                    break
                end
                attempts = attempts + 1
                promised = retry_budget:promise()
            end
        end
        return attempts, denied
    end

    it("bounds the retries of a total failure", function()
        for _, rate in ipairs({ 1, 10, 100, 5000 }) do
            local n = rate * 10
            local attempts = send_failing_requests(new_budget(), n, rate)
            assert.is_true(attempts <= n * 1.2 + 3 * 11, rate .. ": " .. attempts)
            assert.is_true(attempts >= math.min(n * 3, n * 1.1), rate .. ": " .. attempts)
        end
    end)

    it("bounds the retries after a long time without failures", function()
        local retry_budget = new_budget()
        for _ = 1, 100000 do
            clock.at = clock.at + 0.001
            retry_budget:began()
        end
        local attempts = send_failing_requests(retry_budget, 1000, 1000)
        -- The budget may have saved one second of credit, which is 200 retries.
        assert.is_true(attempts <= 1000 * 1.2 + 200 + 6, attempts)
    end)

    it("always allows three retries a second, shared by all workers", function()
        local first_worker, second_worker = new_budget(), new_budget()
        local granted = 0
        for _ = 1, 10 do
            for _, worker in ipairs({ first_worker, second_worker }) do
                granted = granted + (worker:spend() and 1 or 0)
            end
        end
        assert.equal(3, granted)
        clock.at = clock.at + 1
        assert.is_true(first_worker:spend())
    end)

    it("applies the configured settings", function()
        local retry_budget = new_budget({ percent = 100, min = 1 })
        retry_budget:began()
        assert.same({ true, true, false }, { retry_budget:spend(), retry_budget:spend(), retry_budget:spend() })
        retry_budget = new_budget({ unlimited = true })
        for _ = 1, 100 do
            assert.is_true(retry_budget:spend())
        end
        assert.is_true(retry_budget:promise())
    end)

    it("promises no retries that it will not pay for", function()
        -- 100 requests a second that time out 5 s later.
        local retry_budget, waiting, denied, paid = new_budget(), {}, 0, 0
        for i = 1, 6000 do
            clock.at = clock.at + 0.01
            if retry_budget:began() then
                waiting[i + 500] = true
            end
            if waiting[i] then
                if retry_budget:spend() then
                    paid = paid + (i > 1500 and 1 or 0)
                else
                    denied = denied + (i > 1500 and 1 or 0)
                end
            end
        end
        -- The first 15 s are not counted, because the budget must first learn the failure rate. After that, promises hold.
        assert.is_true(paid >= 4500 * 0.15, paid)
        assert.is_true(denied <= paid * 0.1, denied .. " denied, " .. paid .. " paid")
    end)

    it("counts locally when the shared dict is full", function()
        dict.full = true
        local retry_budget = new_budget()
        assert.same({ true, true, true, false },
            { retry_budget:spend(), retry_budget:spend(), retry_budget:spend(), retry_budget:spend() })
    end)
end)
