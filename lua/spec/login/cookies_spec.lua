local cookies = require "headgate.filter.authenticate.oidc.cookies"

--- A request over TLS, and the cookies that its response sets, as "name=value".
local function request(header)
    local set = {}
    return {
        scheme = function() return "https" end,
        get = function() return header end,
        after_filters = function(_, change) change() end,
        response = { add = function(_, line) set[#set + 1] = line:match("^[^;]*") end },
    }, set
end

describe("a long value of a login", function()
    local longest_domain = ("d"):rep(128)
    local kinds = {
        { name = "headgate-session-0123456789ab", path = "/" },
        { name = "headgate-session-" .. longest_domain .. "-logout-0123456789ab", path = "/" },
    }

    it("may take what one header line leaves, but never less than one cookie", function()
        assert.same({ 4000, 6144, 14336, 15000 }, {
            cookies.capacity(1024), cookies.capacity(8192), cookies.capacity(16384),
            cookies.capacity(2 ^ 24),
        })
    end)

    it("comes back whole from cookies that browsers accept", function()
        for _, kind in ipairs(kinds) do
            for _, length in ipairs({ 1, 3999, 4000, 4001, 8000, 8001, 15000 }) do
                local value = ("abcdefg"):rep(length):sub(1, length)
                local r, set = request(nil)
                cookies.set(kind, r, value, 60)
                for _, cookie in ipairs(set) do
                    assert.is_true(#cookie <= 4096 + #"=", length)
                end
                assert.same({ value }, cookies.sent(kind, (request(table.concat(set, "; ")))))
            end
        end
    end)

    it("stays in one cookie, as in release 0.3, up to 4,000 bytes", function()
        local value = ("a"):rep(4000)
        local r, set = request(nil)
        cookies.set(kinds[1], r, value, 60)
        assert.same({ "__Host-headgate-session-0123456789ab=" .. value }, set)
    end)
end)

describe("every cookie of a login", function()
    --- The attributes of each Set-Cookie header, for a value that needs two cookies.
    local function attributes_over(scheme)
        local r = request(nil)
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
