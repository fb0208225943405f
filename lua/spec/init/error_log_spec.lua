local errors = require "headgate.init.error_log"

describe("errors", function()
    local path, written, queue

    before_each(function()
        path, written = os.tmpname(), {}
        queue = errors.new({
            path = path, yield = function() end,
            write = function(text) written[#written + 1] = text end,
        })
    end)

    after_each(function() os.remove(path) end)

    local function say(text)
        local file = assert(io.open(path, "a"))
        file:write(text)
        file:close()
    end

    local function drained()
        queue:drain()
        local all = table.concat(written)
        written = {}
        return all
    end

    local START = "2026/12/24 20:00:00 [error] 7#7: *1 connect() failed (111: Connection refused) "
        .. "while connecting to upstream, client: 192.0.2.1, server: , "

    it("leaves queries out, wherever they stand", function()
        for said, want in pairs({
            ['request: "GET /a?token=x HTTP/1.1", upstream: "http://10.0.0.1:80/b?token=x", '
                .. 'host: "a.test", referrer: "https://b.test/?token=x"']
                = 'request: "GET /a HTTP/1.1", upstream: "http://10.0.0.1:80/b", '
                .. 'host: "a.test", referrer: "https://b.test/"',
            ['request: "GET /a HTTP/2.0", host: "a.test:8443"']
                = 'request: "GET /a HTTP/2.0", host: "a.test:8443"',
            ['request: "GET /a?x="&token=x HTTP/1.1", host: "a.test"']
                = 'request: "GET /a HTTP/1.1", host: "a.test"',
            ['request: "GET /a?x", host: "y?token=x HTTP/1.1", host: "a.test"']
                = 'request: "GET /a", host: "y"',
            ['request: "GET /a?token=x']
                = 'request: "GET /a',
            ['request: "GET /a?token=x HTTP/1.1", subrequest: "/b", upstream: "fastcgi://[::1]:9"']
                = 'request: "GET /a HTTP/1.1", subrequest: "/b", upstream: "fastcgi://[::1]:9"',
        }) do
            assert.equal(START .. want, errors.clean(START .. said))
        end
        assert.equal("no request?", errors.clean("no request?"))
    end)

    it("brings on each message once", function()
        say("one\ntwo\nthr")
        assert.equal("one\ntwo\n", drained())
        assert.equal("", drained())
        say("ee\nfour\n")
        assert.equal("three\nfour\n", drained())
        assert.equal("", drained())
        local other = errors.new({ path = path, yield = function() end, write = error })
        other:drain()
        say("five\n")
        assert.equal("five\n", drained())
    end)

    it("brings on more than fits into a chunk, and no noise", function()
        local lines = {}
        for i = 1, 3000 do
            lines[i] = i .. (" "):rep(90) .. "\n"
        end
        say("a client request body is buffered to a temporary file /x, client: y\n")
        say(table.concat(lines))
        assert.equal(table.concat(lines), drained())
        assert.equal("", drained())
    end)

    it("does without the file", function()
        os.remove(path)
        assert.equal("", drained())
    end)
end)
