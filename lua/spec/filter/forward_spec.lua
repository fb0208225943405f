local fixture = require "spec.support.fixture"
local forward = require "headgate.filter.forward.handler"
local run_filter = require "spec.support.filter"

local function new_policy(except)
    return { policy = "a/p", except = except, headers = { { "X-User", "sub" } } }
end

describe("forward", function()
    local function header_for(value)
        local sent
        _G.ngx = { req = { set_header = function(_, text) sent = text end } }
        local hooks = forward.new({})
        local conf = { list = { new_policy() } }
        hooks.build(conf, {})
        hooks.access(conf, {
            exempt = function() end, claims_of = function() return { sub = value } end,
        })
        return sent
    end

    it("removes the client's header if the client is not authenticated, also on exempt paths", function()
        -- The request is for /a/b, which is exempt from the second policy.
        for _, policy in ipairs({ new_policy(), new_policy({ { path = "/a" } }) }) do
            local result = run_filter({ forward = { list = { policy } } },
                { sent = { ["x-user"] = "root", other = "1" } })
            assert.equal("main", result.backend)
            assert.same({ other = "1" }, result.sent)
        end
    end)

    it("escapes claim values, so that one value cannot be mistaken for another", function()
        assert.equal("Zoë O'Neil", header_for("Zoë O'Neil"))
        assert.equal("%20root%20", header_for(" root "))
        assert.equal("a%0D%0AX-Admin: 1", header_for("a\r\nX-Admin: 1"))
        assert.equal("a%2Cadmin,%20admin,7", header_for({ "a,admin", " admin", { "x" }, 7 }))
        assert.equal("1234567890123456", header_for(fixture.decode("1234567890123456"))) -- a JSON number keeps all its digits
        assert.is_nil(header_for(2 ^ 53)) -- a number this large may have been rounded
        assert.is_nil(header_for(""))
        assert.is_nil(header_for({ a = "b" }))
    end)

    it("never sends control characters or outer spaces for random values", function()
        for _ = 1, 2000 do
            local text = ""
            for _ = 1, math.random(6) do
                -- Three of four bytes are a control character, a space or "!", which have the codes up to 33.
                local highest_byte = math.random(0, 3) == 0 and 255 or 33
                text = text .. string.char(math.random(0, highest_byte))
            end
            local sent = header_for(math.random(2) == 1 and text or { text, text })
            assert.is_nil((sent:find("[%z\1-\31\127]")), "control character in " .. sent)
            assert.is_nil((sent:find("^ ")), "leading space in " .. sent)
            assert.is_nil((sent:find(" $")), "trailing space in " .. sent)
        end
    end)
end)
