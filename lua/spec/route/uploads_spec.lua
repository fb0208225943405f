local uploads = require "headgate.route.uploads"

local MIB = 1024 * 1024

describe("uploads", function()
    local variables, cleanups, own

    before_each(function()
        variables = { server_protocol = "HTTP/2.0", request_method = "PUT" }
        cleanups = {}
        own = uploads.new({
            config = {
                streaming = { p = true }, wide_copies = { p = true },
                log_phase = true, http3 = true,
            },
            get = function(name) return variables[name] end,
            defer = function(cleanup) table.insert(cleanups, cleanup) end,
        })
    end)

    local function gets_window(route, length)
        return own.choose_copy({ name = "h" }, route, length) == "_wide"
    end

    --- For how many of 1000 concurrent uploads of a namespace does a function return true?
    local function count(decide, namespace, length)
        local route = { profile = "p", backend = namespace .. "/web/80" }
        local n = 0
        for _ = 1, 1000 do
            n = n + (decide(route, length) and 1 or 0)
        end
        return n
    end

    it("divides the large HTTP/2 windows among namespaces, and frees them", function()
        assert.equal(32, count(gets_window, "a", 9 * MIB))
        assert.equal(16, count(gets_window, "b", 9 * MIB))
        for _, cleanup in ipairs(cleanups) do
            cleanup()
        end
        assert.equal(64, count(gets_window, "b", MIB / 2))
    end)

    it("keeps windows for files beside idle gRPC streams", function()
        assert.equal(32, count(gets_window, "a", -1))
        assert.equal(32, count(gets_window, "a", 9 * MIB))
    end)

    it("spends nothing on small bodies and on HTTP/1.1", function()
        assert.equal(0, count(gets_window, "a", 1000))
        variables.server_protocol = "HTTP/1.1"
        assert.equal(0, count(gets_window, "a", 9 * MIB))
    end)

    it("refuses only large HTTP/3 uploads beyond the budget", function()
        assert.equal(1000, count(own.admit_streamed, "a", 9 * MIB))
        variables.server_protocol = "HTTP/3.0"
        assert.equal(256, count(own.admit_streamed, "a", 9 * MIB))
        assert.equal(128, count(own.admit_streamed, "b", -1))
        assert.equal(1000, count(own.admit_streamed, "a", 1000))
        variables.request_method = "GET"
        assert.equal(1000, count(own.admit_streamed, "a", -1))
    end)
end)
