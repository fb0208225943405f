local rewrite = require "headgate.http.rewrite"
local spelling = require "headgate.http.spelling"

--- A stand-in for ngx.re.find that knows the two regexes of the cases.
local GROUPS = {
    ["/mq(/|$)(.*)"] = function(text)
        local slash, rest, last = text:match("^/mq()/?().*()$")
        if slash and (rest > slash or last == slash) then
            return { { slash, rest - 1 }, { rest, last - 1 } }
        end
    end,
    ["/(.*)"] = function(text) return { { 2, #text } } end,
}

local function re_find(text, regex, _, _, group)
    local groups = GROUPS[regex](text)
    if not groups then
        return nil
    end
    local found = group and groups[group] or { 1, #text }
    return found[1], found[2]
end

describe("the path of a rewrite", function()
    local function keep(target, path, parts)
        local captures = { [rewrite.PATTERN] = "/mq(/|$)(.*)" }
        return spelling.keep(parts or { "/", 2 }, captures, target, path, re_find)
    end

    it("keeps what the client had encoded", function()
        for target, c in pairs({
            ["/mq/api/queues/%2F/orders"] = { "/mq/api/queues/orders", "/api/queues/%2F/orders" },
            ["/mq/api/queues/%2f?a=%2F"] = { "/mq/api/queues/", "/api/queues/%2f" },
            ["/mq/%2F/x"] = { "/mq/x", "/%2F/x" },
            ["/mq//a%3Bb%20c/%C3%A4"] = { "/mq/a;b c/\195\164", "/a%3Bb%20c/%C3%A4" },
            ["/mq/a%252Fb%40"] = { "/mq/a%2Fb@", "/a%252Fb%40" },
            ["/%6Dq/a%2Bb"] = { "/mq/a+b", "/a%2Bb" },
            ['/mq/"%2C'] = { '/mq/",', "/%22%2C" },
        }) do
            assert.equal(c[2], keep(target, c[1]), target)
        end
    end)

    it("leaves to nginx what it writes as it was, or has resolved", function()
        for target, path in pairs({
            ["/mq/a/b"] = "/mq/a/b", ["/mq/a%20b%3F%23%25"] = "/mq/a b?#%",
            ["/mq/x?y=%2F"] = "/mq/x", ["/mq/a%2F../b"] = "/mq/b",
            ["/mq/%2E%2E%2Fmq/b"] = "/mq/b", ["http://h/mq/%2F"] = "/mq/",
            ["/mq%2Fapi"] = "/mq/api", ["/mq/%"] = "/mq/%",
        }) do
            assert.is_nil(keep(target, path), target)
        end
    end)

    it("has literals as nginx writes them, up to the query", function()
        assert.equal("/n%20w/a%2Fb/c%3C", keep("/mq/a%2Fb", "/mq/a/b", { "/n w/", 2, "/c<?d", 2 }))
        assert.equal("/a%2Fb", keep("/mq/a%2Fb", "/mq/a/b", { 2 }))
    end)

    it("is written for a Location, too", function()
        local function write(target, path)
            local captures = { [rewrite.PATTERN] = "/(.*)", path:sub(2) }
            return spelling.write({ "/", 1 }, captures, target, path, re_find)
        end
        assert.equal("/x", write("/x", "/x"))
        assert.equal("/a%20b%0D%0A", write("/a%20b%0d%0a", "/a b\r\n"))
        assert.equal("/a%2fb", write("/a%2fb", "/a/b"))
    end)
end)
