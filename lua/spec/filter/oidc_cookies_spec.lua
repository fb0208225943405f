local cookies = require "headgate.filter.authenticate.oidc.cookies"

local function fake_request(header)
    local set_cookies = {}
    return {
        scheme = function() return "https" end,
        get = function() return header end,
        after_filters = function(_, change) change() end,
        response = { add = function(_, line) set_cookies[#set_cookies + 1] = line:match("^[^;]*") end },
    }, set_cookies
end

-- A long name leaves less room for the value, so the tests also use a very long one.
describe("a long session value", function()
    local longest_domain = ("d"):rep(128)
    local kinds = {
        { name = "headgate-session-0123456789ab", path = "/" },
        { name = "headgate-session-" .. longest_domain .. "-logout-0123456789ab", path = "/" },
    }

    it("may be 2 KiB smaller than nginx's header line limit, within 4,000 to 15,000 bytes", function()
        assert.equal(4000, cookies.capacity(1024))
        assert.equal(8192 - 2048, cookies.capacity(8192))
        assert.equal(16384 - 2048, cookies.capacity(16384))
        assert.equal(15000, cookies.capacity(2 ^ 24))
    end)

    it("survives a round trip through cookies within the browsers' limit of 4 KiB", function()
        for _, kind in ipairs(kinds) do
            for _, length in ipairs({ 1, 3999, 4000, 4001, 8000, 8001, 15000 }) do
                local value = ("abcdefg"):rep(length):sub(1, length)
                local r, set_cookies = fake_request(nil)
                cookies.set(kind, r, value, 60)
                for _, cookie in ipairs(set_cookies) do
                    assert.is_true(#cookie <= 4096 + #"=", length) -- The limit counts only the name and the value.
                end
                local next_request = fake_request(table.concat(set_cookies, "; "))
                assert.same({ value }, cookies.read(kind, next_request))
            end
        end
    end)

    it("stays in one cookie up to 4,000 bytes", function()
        local value = ("a"):rep(4000)
        local r, set_cookies = fake_request(nil)
        cookies.set(kinds[1], r, value, 60)
        assert.same({ "__Host-headgate-session-0123456789ab=" .. value }, set_cookies)
    end)
end)

describe("every cookie of a login", function()
    local function attributes_over(scheme)
        local r = fake_request(nil)
        local attributes = {}
        r.scheme = function() return scheme end
        r.response.add = function(_, line) attributes[#attributes + 1] = line:match("; (.*)") end
        cookies.set({ name = "headgate-session", path = "/" }, r, ("a"):rep(5000), 60)
        return attributes
    end

    it("is hidden from scripts, and is Secure over TLS", function()
        local plain = "Path=/; Max-Age=60; HttpOnly; SameSite=Lax"
        assert.same({ plain, plain }, attributes_over("http"))
        assert.same({ plain .. "; Secure", plain .. "; Secure" }, attributes_over("https"))
    end)
end)
