local ffi = require "ffi"

local header_list = require "headgate.ffi.header_list"

-- As resty.core declares it.
pcall(ffi.cdef, [[
typedef struct { struct { int len; const char *data; } key, value; } ngx_http_lua_ffi_table_elt_t;
]])

describe("the list of headers", function()
    local sent
    local headers = header_list.new({ get_request = function() end, nginx = {
        wmemchr = ffi.C.wmemchr, memcmp = ffi.C.memcmp,
        ngx_http_lua_ffi_req_get_headers_count = function() return #sent end,
        ngx_http_lua_ffi_req_get_headers = function(_, into)
            for i, header in ipairs(sent) do
                into[i - 1].key.len, into[i - 1].value.len = #header[1], #header[2]
                into[i - 1].key.data, into[i - 1].value.data = header[1], header[2]
            end
            return 0
        end,
    } })
    local PARENT, AGENT = { "traceparent", "00-1" }, { "user-agent", "curl/7.88.1" }

    local function may_have(list)
        sent = list
        return headers.may_have("traceparent")
    end

    it("never misses a header, whatever stands before it", function()
        local list = { PARENT }
        for _ = 1, 200 do
            assert.is_true(may_have(list))
            table.insert(list, 1, AGENT)
        end
    end)

    it("finds the first value of a header, and counts all", function()
        sent = { AGENT, { "traceparenz", "x" } }
        assert.same({ nil, 0 }, { headers.find("traceparent") })
        for count = 1, 100 do
            table.insert(sent, count == 1 and PARENT or { "traceparent", "00-2-longer" })
            table.insert(sent, 1, AGENT)
            assert.same({ "00-1", count }, { headers.find("traceparent") })
        end
    end)

    it("rules one out, also after a request that had it", function()
        assert.is_true(may_have({ AGENT, PARENT }))
        assert.is_false(may_have({ AGENT }))
        assert.is_false(may_have({ { "host", "a.test" } }))
        assert.is_false(may_have({}))
    end)
end)
