local spare_try = require "headgate.upstream.spare_try"

describe("spare try", function()
    local time, asked, answers, logged, exiting

    --- A server whose connections give the lines of answers one by one.
    local function tcp()
        local at = 0
        return {
            settimeout = function() end, close = function() end,
            connect = function(_, path)
                assert.equal("unix:/run/retry.sock", path)
                asked = asked + 1
                return answers ~= nil
            end,
            send = function() return 1 end,
            receive = function()
                at = at + 1
                return answers[at]
            end,
        }
    end

    local function new()
        return spare_try.new({
            path = "unix:/run/retry.sock", tcp = tcp, now = function() return time end, api = {},
            log = function() logged = logged + 1 end, exiting = function() return exiting end,
        })
    end

    before_each(function()
        time, asked, answers, logged, exiting = 100, 0, nil, 0, false
    end)

    local ANSWER = { "HTTP/1.1 204 No Content", "Tries: unix:/run/retry.sock", "" }
    local REFUSED = { "HTTP/1.1 502 Bad Gateway", "Tries: unix:/run/retry.sock", "" }
    local RETRIED = { "HTTP/1.1 204 No Content", "Tries: unix:/a, unix:/a", "" }

    local function say(...)
        answers = {}
        for _, answer in ipairs({ ... }) do
            for _, line in ipairs(answer) do
                answers[#answers + 1] = line
            end
        end
    end

    it("sees whether nginx grants it", function()
        local spare = new()
        assert.is_true(spare.given)
        say(ANSWER, REFUSED)
        spare.tick()
        assert.is_false(spare.given)
        say(ANSWER, RETRIED)
        spare.tick()
        assert.is_false(spare.given)
        time = time + 60
        spare.tick()
        assert.is_true(spare.given)
        assert.same({ 2, 1 }, { asked, logged })
    end)

    it("does not ask in a worker that is ending", function()
        exiting = true
        new().tick()
        assert.equal(0, asked)
    end)

    it("asks again until it has seen it", function()
        local spare = new()
        spare.tick()
        say(ANSWER)
        spare.tick()
        -- Another worker's request took the connection.
        say(ANSWER, ANSWER)
        spare.tick()
        assert.is_true(spare.given)
        say(REFUSED)
        spare.tick()
        assert.is_false(spare.given)
        assert.equal(4, asked)
    end)
end)
