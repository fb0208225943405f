-- Tests the check that rejects backend responses whose end a client could not detect, such as a final status below 200.
local fixture = require "spec.support.fixture"
local framing = require "headgate.upstream.framing"

describe("framing", function()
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
            end_keepalive = function() end,
            handover = fixture.handover(),
            get = function(name) return variables[name] end,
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
