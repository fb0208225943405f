local uploads = require "headgate.route.uploads"

local MIB = 1024 * 1024

-- Large uploads need extra memory: an HTTP/2 upload gets a 1 MiB flow-control window in the "_wide" variant of its nginx location.
-- Each namespace may use only part of the remaining budget. A length of -1 means that the body's length is unknown.
describe("uploads", function()
    local variables, cleanups, budget

    before_each(function()
        variables = { server_protocol = "HTTP/2.0", request_method = "PUT" }
        cleanups = {}
        budget = uploads.new({
            config = {
                streaming = { p = true }, wide_copies = { p = true },
                log_phase = true, http3 = true,
            },
            get = function(name) return variables[name] end,
            defer = function(cleanup) table.insert(cleanups, cleanup) end,
        })
    end)

    local function gets_large_window(route, length)
        return budget.choose_copy({ name = "h" }, route, length) == "_wide"
    end

    --- Start 1,000 concurrent uploads in a namespace, and count for how many decide(route, length) returns true.
    local function count_accepted(decide, namespace, length)
        local route = { profile = "p", backend = namespace .. "/web/80" }
        local n = 0
        for _ = 1, 1000 do
            n = n + (decide(route, length) and 1 or 0)
        end
        return n
    end

    it("divides the large HTTP/2 windows among namespaces, and frees them", function()
        assert.equal(32, count_accepted(gets_large_window, "a", 9 * MIB))
        assert.equal(16, count_accepted(gets_large_window, "b", 9 * MIB))
        for _, cleanup in ipairs(cleanups) do
            cleanup()
        end
        assert.equal(64, count_accepted(gets_large_window, "b", MIB / 2))
    end)

    it("does not let streams of unknown length, such as gRPC, use up the windows for files", function()
        assert.equal(32, count_accepted(gets_large_window, "a", -1))
        assert.equal(32, count_accepted(gets_large_window, "a", 9 * MIB))
    end)

    it("gives no large window to small bodies or to HTTP/1.1", function()
        assert.equal(0, count_accepted(gets_large_window, "a", 1000))
        variables.server_protocol = "HTTP/1.1"
        assert.equal(0, count_accepted(gets_large_window, "a", 9 * MIB))
    end)

    it("refuses only large HTTP/3 uploads beyond the budget", function()
        assert.equal(1000, count_accepted(budget.admit_streamed, "a", 9 * MIB))
        variables.server_protocol = "HTTP/3.0"
        assert.equal(256, count_accepted(budget.admit_streamed, "a", 9 * MIB))
        assert.equal(128, count_accepted(budget.admit_streamed, "b", -1))
        assert.equal(1000, count_accepted(budget.admit_streamed, "a", 1000))
        variables.request_method = "GET"
        assert.equal(1000, count_accepted(budget.admit_streamed, "a", -1))
    end)
end)
