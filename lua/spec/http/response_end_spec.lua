local response_end = require "headgate.http.response_end"

describe("the end of a response", function()
    local function is_marked(changes)
        local var = { http2 = "h2", sent_http_content_length = "10", upstream_http_content_length = "10", upstream_response_length = "10" }
        for name, value in pairs(changes) do
            var[name] = value or nil
        end
        local ngx = { arg = {} }
        local variables = {
            get_integer = function(name) return tonumber(var[name] or "") end,
            is_non_empty = function(name) return (var[name] or "") ~= "" end,
        }
        response_end.new({ ngx = ngx, variables = variables })()
        return ngx.arg[2] == true
    end

    it("is marked once all announced bytes have arrived", function()
        assert.is_true(is_marked({}))
        assert.is_false(is_marked({ upstream_response_length = "9" }))
    end)

    it("is left to nginx for other protocols, and after a retry", function()
        assert.is_false(is_marked({ http2 = "" }))
        assert.is_false(is_marked({ upstream_response_length = "0, 10" }))
    end)

    it("is left to nginx if the client gets another body than the backend has sent", function()
        assert.is_false(is_marked({ sent_http_content_length = false }))
        assert.is_false(is_marked({ upstream_http_content_length = "20" }))
        assert.is_false(is_marked({ upstream_http_content_length = false, upstream_response_length = false }))
    end)
end)
