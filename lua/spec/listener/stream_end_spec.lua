local stream_end = require "headgate.listener.stream_end"

local UNKNOWN_LENGTH = -1

describe("an HTTP/3 request without Content-Length", function()
    --- Route a GET whose stream is silent for `request.silence` seconds, and then either ends or continues with a body.
    -- @return the Content-Length that the router sees, and the seconds that have passed until then
    local function route(request)
        local now, content_length = 0, nil
        local variables = { server_protocol = request.protocol or "HTTP/3.0", request_method = request.method or "GET" }
        local phase = stream_end.around(function() return content_length, now end, {
            ngx = {
                sleep = function(seconds) now = now + seconds end,
                req = {
                    is_internal = function() return request.is_internal end,
                    set_header = function(name, value)
                        assert.equal("Content-Length", name)
                        content_length = value
                    end,
                },
            },
            get = function(name) return variables[name] end,
            body_length = function() return request.length or UNKNOWN_LENGTH end,
            ends_after_headers = function()
                if now >= request.silence then
                    return not request.has_body
                end
            end,
        })
        return phase("https")
    end

    it("has no body if its stream ends after the headers", function()
        for _, method in ipairs({ "GET", "HEAD", "OPTIONS", "DELETE", "PROPFIND" }) do
            assert.same({ "0", 0 }, { route({ method = method, silence = 0 }) })
            assert.same({ "0", 0.001 }, { route({ method = method, silence = 0.0001 }) })
        end
        local content_length, waited = route({ silence = 2 })
        assert.equal("0", content_length)
        assert.near(2.05, waited, 0.05)
    end)

    it("is routed as soon as a body begins", function()
        assert.same({ nil, 0.001 }, { route({ silence = 0.0001, has_body = true }) })
    end)

    it("keeps its unknown length if the stream stays silent", function()
        local content_length, waited = route({ silence = math.huge })
        assert.is_nil(content_length)
        assert.near(5.05, waited, 0.05)
    end)

    it("is the only kind of request that waits, and only if its method expects no body", function()
        for _, request in ipairs({
            { method = "POST" }, { method = "PUT" }, { method = "PATCH" }, { protocol = "HTTP/2.0" }, { protocol = "HTTP/1.1" },
            { length = 0 }, { length = 7 }, { is_internal = true },
        }) do
            request.silence = 1
            assert.same({ nil, 0 }, { route(request) })
        end
    end)
end)
