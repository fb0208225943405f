-- Tests the check that rejects backend responses whose end a client could not detect, such as a final status below 200.
local fixture = require "spec.support.fixture"
local framing = require "headgate.upstream.framing"

describe("framing", function()
    --- Run the check for a response status and the request's Upgrade header. Returns the code passed to ngx.exit, or nil if the response is
    -- allowed. It also asserts that the check logs the response if it rejects it, and only then.
    local function exit_code_for(status, upgrade)
        local code, logged = nil, false
        local variables = { headgate_upgrade = upgrade }
        local check_response = framing.new({
            ngx = {
                var = {},
                ERR = 4, ERROR = -1, log = function() logged = true end,
                exit = function(c) code = c end,
            },
            status = function() return status end,
            handover = fixture.handover(), -- names the request's upstream for the log message
            get = function(name) return variables[name] end, -- reads an nginx variable
        })
        check_response()
        assert.equal(code ~= nil, logged)
        return code
    end

    it("lets final responses and requested upgrades through", function()
        for _, status in ipairs({ 200, 204, 304, 404, 502, 999 }) do
            assert.is_nil(exit_code_for(status))
        end
        assert.is_nil(exit_code_for(101, "websocket"))
    end)

    it("rejects other statuses below 200 with 502", function()
        for _, status in ipairs({ 0, 99, 100, 103, 199 }) do
            assert.equal(502, exit_code_for(status))
            assert.equal(502, exit_code_for(status, "websocket"))
        end
        assert.equal(502, exit_code_for(101, ""))
        assert.equal(502, exit_code_for(101))
    end)

    it("closes the connection after a response that is not HTTP", function()
        assert.equal(-1, exit_code_for(9)) -- nginx reports such a response as status 9; -1 is ngx.ERROR
    end)
end)
