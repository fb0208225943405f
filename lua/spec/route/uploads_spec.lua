local uploads = require "headgate.route.uploads"

local MIB = 1024 * 1024
local UNKNOWN_LENGTH = -1
local LOCATION = "p"

-- A large upload needs a large flow-control window, which takes 1 MiB of memory, or the size of the body if that is smaller.
-- A worker's budget for these windows is 64 MiB for HTTP/2, and 512 MiB for HTTP/3. A namespace may use half of what the others leave
-- free. Beyond that, an HTTP/2 upload gets nginx's usual small window, and an HTTP/3 upload is refused.
describe("uploads", function()
    local variables, cleanups, budget

    before_each(function()
        variables = { server_protocol = "HTTP/2.0", request_method = "PUT" }
        cleanups = {}
        budget = uploads.new({
            config = {
                streaming = { [LOCATION] = true },
                wide_copies = { [LOCATION] = true },
                log_phase = true,
                http3 = true,
            },
            get = function(name) return variables[name] end,
            defer = function(cleanup) table.insert(cleanups, cleanup) end,
        })
    end)

    local function gets_large_window(route, length)
        return budget.choose_copy({ name = "h" }, route, length) == "_wide"
    end

    local function count_accepted(decide, namespace, length)
        local route = { profile = LOCATION, backend = namespace .. "/web/80" }
        local n = 0
        for _ = 1, 1000 do
            if decide(route, length) then
                n = n + 1
            end
        end
        return n
    end

    it("divides the large HTTP/2 windows among namespaces, and frees them", function()
        assert.equal(32, count_accepted(gets_large_window, "a", 9 * MIB)) -- half of 64 MiB
        assert.equal(16, count_accepted(gets_large_window, "b", 9 * MIB)) -- half of the remaining 32 MiB
        for _, cleanup in ipairs(cleanups) do
            cleanup()
        end
        assert.equal(64, count_accepted(gets_large_window, "b", MIB / 2)) -- 32 MiB in windows of 0.5 MiB
    end)

    it("does not let streams of unknown length, such as gRPC, use up the windows for files", function()
        -- The two kinds of upload have separate budgets, so the same namespace gets 32 windows for each.
        assert.equal(32, count_accepted(gets_large_window, "a", UNKNOWN_LENGTH))
        assert.equal(32, count_accepted(gets_large_window, "a", 9 * MIB))
    end)

    it("gives no large window to small bodies or to HTTP/1.1", function()
        assert.equal(0, count_accepted(gets_large_window, "a", 1000))
        variables.server_protocol = "HTTP/1.1"
        assert.equal(0, count_accepted(gets_large_window, "a", 9 * MIB))
    end)

    it("refuses only large HTTP/3 uploads beyond the budget", function()
        assert.equal(1000, count_accepted(budget.admit_streamed, "a", 9 * MIB)) -- HTTP/2 is never refused
        variables.server_protocol = "HTTP/3.0"
        assert.equal(256, count_accepted(budget.admit_streamed, "a", 9 * MIB)) -- half of 512 MiB
        assert.equal(128, count_accepted(budget.admit_streamed, "b", UNKNOWN_LENGTH)) -- half of the remaining 256 MiB
        assert.equal(1000, count_accepted(budget.admit_streamed, "a", 1000)) -- a small body needs no large window
        variables.request_method = "GET"
        assert.equal(1000, count_accepted(budget.admit_streamed, "a", UNKNOWN_LENGTH))
    end)
end)

describe("a large body in a location that buffers", function()
    local disk_has_room, continues_handshake

    local function choose_copy(route, length)
        local chooser = uploads.new({
            config = { streaming = {}, streamed_copies = { [LOCATION] = true }, wide_copies = {} },
            bodies = {
                reserve_streamable = function() return disk_has_room end,
                is_too_large = function(_, bytes) return bytes > 10 * MIB end,
            },
            continues_handshake = function() return continues_handshake end,
        })
        return chooser.choose_copy({ name = "h" }, route, length)
    end

    before_each(function() disk_has_room, continues_handshake = false, false end)

    it("is streamed only if the disk has no room for it", function()
        assert.equal("_streamed", choose_copy({ profile = LOCATION }, 9 * MIB))
        disk_has_room = true
        assert.is_nil(choose_copy({ profile = LOCATION }, 9 * MIB))
    end)

    it("is streamed if it ends an NTLM login, unless its route must buffer it", function()
        disk_has_room, continues_handshake = true, true
        assert.equal("_streamed", choose_copy({ profile = LOCATION }, 9 * MIB))
        assert.is_nil(choose_copy({ profile = LOCATION, mustBuffer = true }, 9 * MIB))
    end)

    it("is not streamed if it exceeds the size limit", function()
        assert.is_nil(choose_copy({ profile = LOCATION }, 11 * MIB))
        continues_handshake = true
        assert.is_nil(choose_copy({ profile = LOCATION }, 11 * MIB))
    end)

    it("is not streamed if its route must buffer it", function()
        assert.is_nil(choose_copy({ profile = LOCATION, mustBuffer = true }, 9 * MIB))
    end)

    it("is not streamed if its length is unknown", function()
        assert.is_nil(choose_copy({ profile = LOCATION }, UNKNOWN_LENGTH))
    end)

    it("is not streamed if nginx.conf has no streaming copy of the location", function()
        assert.is_nil(choose_copy({ profile = "another" }, 9 * MIB))
    end)
end)
