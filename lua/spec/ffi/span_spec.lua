local ffi = require "ffi"

local fixture = require "spec.support.fixture"
local span = require "headgate.ffi.span"

describe("a span", function()
    local random = require("spec.support.crowd").random()

    local function draw(length)
        local bytes = {}
        for i = 1, length do
            bytes[i] = ({ "a", "a", "a", "a", "/", "Z", ".", "\0", "\196" })[random(9)]
        end
        return table.concat(bytes)
    end

    it("stands for 128 bytes or more, and the string library refuses it", function()
        local long = ("a"):rep(128)
        assert.equal("string", type(fixture.text(("a"):rep(127))))
        assert.has_error(function() return string.sub(fixture.text(long), 1, 2) end)
        assert.has_error(function() return fixture.text(long):find("a") end)
    end)

    it("behaves as the string of its bytes", function()
        for _ = 1, 300 do
            local memory = draw(140 + random(160))
            local s = memory:sub(1, -10) -- what lies behind it must not count
            local text = span.of(ffi.cast("unsigned char *", memory), #s)
            local i, j, wanted = random(640) - 320, random(640) - 320, draw(random(4))
            assert.same({ #s, s, s:lower() }, { #text, tostring(text), tostring(text:lower()) })
            assert.equal(s:byte(i) or false, text:byte(i) or false)
            assert.equal(s:sub(i, j), tostring(text:sub(i, j)))
            assert.equal(s:sub(i), tostring(text:sub(i)))
            i = math.abs(i) + 1
            assert.same({ s:find(wanted, i, true) }, { text:find(wanted, i, true) })
            assert.is_true(text == s and s == text and text == fixture.text(s))
            assert.is_false(text == s:sub(1, -2) .. "b" or text == memory or text == nil)
            assert.equal(s .. "-" .. s, tostring(span.join(text, "-", text)))
        end
    end)

    it("finds the key that has all its bytes", function()
        local stem, index, others = ("/a"):rep(200), { ["/a"] = 0, [true] = 0 }, {}
        for n = 1, 400 do
            local length = ({ 128, 254, 255, 400 })[random(4)]
            local at = random(length)
            local key = stem:sub(1, at - 1) .. "b" .. stem:sub(at + 1, length)
            local into = n % 2 == 0 and index or others
            into[key] = n
        end
        for _, keys in ipairs({ index, others }) do
            for key in pairs(keys) do
                if key ~= true then
                    assert.equal(index[key], span.look_up(index, fixture.text(key)))
                end
            end
        end
        assert.is_nil(span.look_up({}, fixture.text(stem)))
    end)

    it("is stored without a string of it, if the copy can be reached", function()
        local long, memory, given = ("/a"):rep(100), ffi.new("unsigned char[201]"), {}
        local function set(s)
            given[#given + 1] = s
            ffi.copy(memory, s)
        end
        span.store(fixture.text(long), set, function(_, make) return make(memory, 200) end, "uri")
        assert.same({ long, ("x"):rep(199) .. "/" }, { ffi.string(memory), unpack(given) })
        span.store(fixture.text(long), set, function() return ffi.string(memory) end, "uri")
        assert.equal(long, given[3])
    end)
end)
