-- Debian's Lua module discards the body by itself, so only this spec shows on every machine that respond.lua does.
local respond = require "headgate.http.respond"

describe("respond", function()
    local function send(method, status, options)
        options = options or {}
        local result = {}
        local ngx = { header = {}, HTTP_OK = 200, ERROR = -1, print = function() end, exit = function(code) result.exit = code end }
        function ngx.send_headers()
            ngx.status = options.status_after_filters or ngx.status
        end
        ngx.req = {
            get_method = function() return method end, clear_header = function() end,
            discard_body = function() result.discarded = assert(not options.is_malformed) end,
        }
        respond.send(ngx, status, "text")
        return result
    end

    it("discards the request's body if the response has none", function()
        assert.is_true(send("HEAD", 404).discarded)
        assert.is_true(send("POST", 204).discarded)
        assert.is_true(send("GET", 200, { status_after_filters = 304 }).discarded)
    end)

    it("closes the connection if it cannot find the end of that body", function()
        assert.equal(-1, send("HEAD", 404, { is_malformed = true }).exit)
    end)
end)
