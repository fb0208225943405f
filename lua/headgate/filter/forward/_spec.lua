local fixture = require "spec.support.fixture"
local forward = require "headgate.filter.forward.handler"
local run_filter = require "spec.support.filter"

-- Build a policy that sends the claim `sub` to the backend as X-User. `except` lists the paths that are exempt from the policy.
local function new_policy(except)
    return { policy = "a/p", except = except, headers = { { "X-User", "sub" } } }
end

describe("forward", function()
    --- Return the X-User header that the backend gets if the claim `sub` has the given value.
    local function header_for(value)
        local sent
        _G.ngx = { req = { set_header = function(_, text) sent = text end } }
        local hooks, conf = forward.new({}), { list = { new_policy() } }
        hooks.build(conf, {})
        hooks.access(conf, {
            exempt = function() end, claims_of = function() return { sub = value } end,
        })
        return sent
    end

    it("removes the client's header if the client is not authenticated, also on exempt paths", function()
        for _, except in ipairs({ false, { { path = "/a" } } }) do
            local result = run_filter({ forward = { list = { new_policy(except or nil) } } },
                { sent = { ["x-user"] = "root", other = "1" } })
            assert.same({ "main", { other = "1" } }, { result.backend, result.sent })
        end
    end)

    it("escapes claim values, so that one value cannot be mistaken for another", function()
        assert.equal("Zoë O'Neil", header_for("Zoë O'Neil"))
        assert.equal("%20root%20", header_for(" root "))
        assert.equal("a%0D%0AX-Admin: 1", header_for("a\r\nX-Admin: 1"))
        assert.equal("a%2Cadmin,%20admin,7", header_for({ "a,admin", " admin", { "x" }, 7 }))
        assert.equal("1234567890123456", header_for(fixture.decode("1234567890123456")))
        assert.is_nil(header_for(2 ^ 53)) -- a number this large may have been rounded
        assert.is_nil(header_for(""))
        assert.is_nil(header_for({ a = "b" }))
    end)

    it("never sends control characters or outer spaces for random values", function()
        for _ = 1, 2000 do
            local text = ("."):rep(math.random(6)):gsub(".", function()
                return string.char(math.random(0, 3) == 0 and math.random(0, 255)
                    or math.random(0, 33))
            end)
            local sent = header_for(math.random(2) == 1 and text or { text, text })
            assert.is_nil(sent:find("[%z\1-\31\127]") or sent:find("^ ") or sent:find(" $"), sent)
        end
    end)
end)
