local fixture = require "spec.support.fixture"
local forward = require "headgate.filter.forward.handler"
local run = require "spec.support.filter"

local function entry(except)
    return { policy = "a/p", except = except, headers = { { "X-User", "sub" } } }
end

describe("forward", function()
    --- What the backend gets for a claim.
    local function header_for(value)
        local sent
        _G.ngx = { req = { set_header = function(_, text) sent = text end } }
        local hooks, conf = forward.new({}), { list = { entry() } }
        hooks.build(conf, {})
        hooks.access(conf, {
            exempt = function() end, claims_of = function() return { sub = value } end,
        })
        return sent
    end

    it("removes the client's header where there are no claims", function()
        for _, except in ipairs({ false, { { path = "/a" } } }) do
            local seen = run({ forward = { list = { entry(except or nil) } } },
                { sent = { ["x-user"] = "root", other = "1" } })
            assert.same({ "main", { other = "1" } }, { seen.backend, seen.sent })
        end
    end)

    it("keeps a claim from posing as another", function()
        assert.equal("Zoë O'Neil", header_for("Zoë O'Neil"))
        assert.equal("%20root%20", header_for(" root "))
        assert.equal("a%0D%0AX-Admin: 1", header_for("a\r\nX-Admin: 1"))
        assert.equal("a%2Cadmin,%20admin,7", header_for({ "a,admin", " admin", { "x" }, 7 }))
        assert.equal("1234567890123456", header_for(fixture.decode("1234567890123456")))
        assert.is_nil(header_for(2 ^ 53))
        assert.is_nil(header_for(""))
        assert.is_nil(header_for({ a = "b" }))
    end)

    it("writes one line of any bytes", function()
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
