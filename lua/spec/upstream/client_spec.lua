local client = require "headgate.upstream.client"
local answer_head = require "headgate.upstream.answer_head"

describe("the client", function()
    local function nothing() end
    local KEEPALIVE = { size = 1, requests = 9, seconds = 1 }

    --- Call a peer whose answer arrives in packets of the given size.
    -- @return the answer or the error, and whether the connection was kept
    local function call(text, packet, wanted)
        local at, kept = 1, false
        local socket = {
            settimeout = nothing, close = nothing, getreusedtimes = function() return 0 end,
            connect = function() return true end, send = function() return true end,
            receiveany = function(_, most)
                local piece = text:sub(at, at + math.min(most, packet) - 1)
                at = at + #piece
                return piece ~= "" and piece or nil, "closed"
            end,
            setkeepalive = function()
                kept = at > #text
                return kept
            end,
        }
        local peer = { address = "192.0.2.1:80" }
        local answer, err = client.new({
            tcp = function() return socket end, now = function() return 0 end,
        })({
            runtime = { look = nothing, answered = nothing, limited = true },
            ready = { pick = function(_, ctx) return not ctx.tried and peer end },
        }, { method = "GET", head = {}, timeout = 1, keepalive = KEEPALIVE, wanted = wanted })
        return answer or err, kept
    end

    it("reads a head in packets of any size", function()
        local text = "HTTP/1.1 200 OK\r\nA: 1\r\nB:\r\na: \t2 \r\nContent-Length: 0\r\n\r\n"
        for packet = 1, #text do
            local answer, kept = call(text, packet)
            assert.same({ a = { "1", "2 " }, b = { "" }, ["content-length"] = { "0" } },
                answer.headers)
            assert.is_true(kept)
        end
    end)

    it("keeps only the wanted headers", function()
        local answer = call("HTTP/1.1 204\r\nAb: 1\r\nAc: 2\r\n\r\n", 99,
            answer_head.wanted({ ab = true }))
        assert.same({ ab = { "1" } }, answer.headers)
    end)

    it("takes heads of up to 64 KiB", function()
        local function of_size(n)
            return (call("HTTP/1.1 200\r\nA: " .. ("a"):rep(n - 21) .. "\r\n\r\n", 4096))
        end
        assert.equal(65536 - 21, #of_size(65536).headers.a[1])
        assert.matches("larger than 64 KiB", of_size(65537))
    end)

    it("keeps a connection only if the answer has ended", function()
        for text, want in pairs({
            ["1 200|Content-Length: 300||" .. ("a"):rep(300)] = true, ["1 204||"] = true,
            ["1 200|Content-Length: 300||" .. ("a"):rep(299)] = false, ["1 204||a"] = false,
            ["1 200|Content-Length: 9000||" .. ("a"):rep(9000)] = true,
            ["1 200|Content-Length: 1||ab"] = false, ["1 200||"] = false, ["0 204||"] = false,
            ["1 200|Content-Length: 0|Content-Length: 0||"] = false,
            ["1 200|Content-Length: 0x0||"] = false, ["1 200|Content-Length:||"] = false,
            ["1 200|Content-Length: 0|Transfer-Encoding: chunked||"] = false,
            ["1 204|Connection: a, Close||"] = false, ["1 103||HTTP/1.1 204||"] = false,
        }) do
            local answer, kept = call("HTTP/1." .. text:gsub("|", "\r\n"), 4096)
            assert.same({ text, true, want }, { text, answer.status >= 200, kept })
        end
    end)

    it("accepts a damaged head only if it still has the grammar of HTTP/1", function()
        local function valid(text)
            local rest = text:match("^HTTP/1%.[01] [2-9]%d%d%f[ \r][^%z\r\n]*\r\n(.*)")
            while rest and rest:sub(1, 2) ~= "\r\n" do
                rest = rest:match("^[^%c :]+:[^%z\r\n]*\r\n(.*)")
            end
            return rest ~= nil
        end
        math.randomseed(tonumber(os.getenv("LUA_SEED") or 1))
        local random, BITS = math.random, { "", "\r", "\n", "\r\n", "\0", " ", ":", "\1", "7" }
        for _ = 1, tonumber(os.getenv("LUA_ROUNDS") or 3000) do
            local text = "HTTP/1.1 200 OK\r\nUser: ann\r\nSet-Cookie: a=1\r\n\r\n"
            for _ = 1, random(2) do
                local at = random(#text)
                text = text:sub(1, at - 1) .. BITS[random(#BITS)] .. text:sub(at + random(0, 1))
            end
            local accepted = type((call(text, random(60)))) == "table"
            assert.same({ text, valid(text) }, { text, accepted })
        end
    end)
end)
