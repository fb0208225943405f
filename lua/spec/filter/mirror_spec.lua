local run_filter = require "spec.support.filter"
local senders = require "headgate.filter.mirror.senders"

describe("mirror", function()
    local function send_request(endpoints)
        local mirror = {
            upstream = "copy", namespace = "n", host = "copy.test", target = "/m${request_uri}",
        }
        return run_filter({ mirror = mirror }, {
            objects = { copy = { count = endpoints } }, answer = {},
            sent = { ["x-real-ip"] = "forged", cookie = "a=1" },
        })
    end

    it("sends a copy", function()
        -- The copy keeps the cookie, but the forged X-Real-IP is replaced by the real client IP, 192.0.2.1.
        assert.matches("^GET /m/a/b HTTP/1.1\r\nHost: copy.test\r\ncookie: a=1\r\nX%-Real%-IP: 192",
            table.concat(send_request(1).calls[1].head))
    end)

    it("does not affect the request when the copy is lost", function()
        local result = send_request(0)
        assert.same({ "main", {} }, { result.backend, result.calls })
    end)
end)

describe("the senders of copies", function()
    -- In these tests, a coroutine stands in for each timer, and waiting on the semaphore yields.
    local pool, timers, done, wake_ups
    before_each(function()
        timers, done, wake_ups = {}, {}, 0
        local wake = { wait = coroutine.yield, post = function(_, n) wake_ups = wake_ups + n end }
        pool = senders.new({
            run = function(job) done[#done + 1] = job[1] end,
            semaphore = { new = function() return wake end },
            timer = function(_, f, self, job)
                timers[#timers + 1] = coroutine.create(function() f(false, self, job) end) -- false is nginx's flag "premature"
                return true
            end,
        })
    end)

    --- Run the i-th timer until it waits for a job, or ends. If the timer is waiting already, `woken` says how that wait ends: true for a
    -- wake-up, and nil for the idle timeout.
    -- @treturn boolean whether the timer has ended
    local function resume(i, woken)
        assert(coroutine.resume(timers[i], woken))
        return coroutine.status(timers[i]) == "dead"
    end

    it("are reused while they wait, and end after the idle timeout", function()
        pool:start({ "a" })
        pool:start({ "b" })
        resume(1)
        resume(2)
        for _, name in ipairs({ "c", "d", "e" }) do
            pool:start({ name })
        end
        -- Jobs c and d wake the two idle senders, and job e needs a third one.
        assert.equal(3, #timers)
        assert.equal(2, wake_ups)
        assert.same({ false, false, false }, { resume(2, true), resume(1, true), resume(3) })
        assert.same({ true, true, true }, { resume(1), resume(2), resume(3) })
        assert.same({ "a", "b", "c", "d", "e" }, done)
    end)

    it("lose no job that comes just as a wait times out", function()
        pool:start({ "a" })
        resume(1)
        pool:start({ "b" })
        assert.is_false(resume(1)) -- the wait times out, but the sender still takes job b
        assert.is_false(resume(1, true)) -- the late wake-up finds no job, so the sender waits again
        assert.is_true(resume(1)) -- the next timeout ends the sender
        assert.same({ "a", "b" }, done)
    end)

    it("end after 200 jobs", function()
        for i = 1, 1000 do
            pool:start({ i })
            resume(#timers, true)
        end
        assert.equal(5, #timers)
        assert.equal(1000, #done)
    end)
end)
