-- Tests the detection of whether nginx grants an extra ("spare") try after a backend has closed a keepalive connection.
local spare_try = require "headgate.upstream.spare_try"

describe("spare try", function()
    local time, connect_count, response_lines, log_count, exiting

    local function tcp()
        local position = 0
        return {
            settimeout = function() end, close = function() end,
            connect = function(_, path)
                assert.equal("unix:/run/retry.sock", path)
                connect_count = connect_count + 1
                return response_lines ~= nil
            end,
            send = function()
                assert(position == 0, "an old worker may have closed the connection after its first response")
                return 1
            end,
            receive = function()
                position = position + 1
                return response_lines[position]
            end,
        }
    end

    local function new_detector()
        return spare_try.new({
            path = "unix:/run/retry.sock", tcp = tcp, now = function() return time end, api = {},
            log = function() log_count = log_count + 1 end, exiting = function() return exiting end,
        })
    end

    before_each(function()
        time = 100
        connect_count = 0
        response_lines = nil
        log_count = 0
        exiting = false
    end)

    local NO_RETRY_NEEDED = { "HTTP/1.1 204 No Content", "Tries: unix:/run/retry.sock", "" }
    local NOT_RETRIED = { "HTTP/1.1 502 Bad Gateway", "Tries: unix:/run/retry.sock", "" }
    local RETRIED = { "HTTP/1.1 204 No Content", "Tries: unix:/a, unix:/a", "" }

    local function respond_with(...)
        response_lines = {}
        for _, response in ipairs({ ... }) do
            for _, line in ipairs(response) do
                response_lines[#response_lines + 1] = line
            end
        end
    end

    it("detects whether nginx grants the try, and tests again only after 60 s", function()
        local detector = new_detector()
        assert.is_true(detector.given)
        respond_with(NO_RETRY_NEEDED, NOT_RETRIED)
        detector.tick()
        assert.is_false(detector.given)
        respond_with(NO_RETRY_NEEDED, RETRIED)
        detector.tick()
        assert.is_false(detector.given) -- the next test is not due yet
        time = time + 60
        detector.tick()
        assert.is_true(detector.given)
        assert.equal(2, connect_count)
        assert.equal(1, log_count) -- only the change from true to false is logged
    end)

    it("sends no request from a worker that is exiting", function()
        exiting = true
        new_detector().tick()
        assert.equal(0, connect_count)
    end)

    it("repeats the test on every tick until it is conclusive", function()
        local detector = new_detector()
        detector.tick() -- cannot connect
        respond_with(NO_RETRY_NEEDED) -- the second request gets no response
        detector.tick()
        -- Neither request meets a closed connection. That happens if another worker's request has used the connection first.
        respond_with(NO_RETRY_NEEDED, NO_RETRY_NEEDED)
        detector.tick()
        assert.is_true(detector.given)
        respond_with(NOT_RETRIED)
        detector.tick()
        assert.is_false(detector.given)
        assert.equal(4, connect_count)
    end)
end)
