local idle_connections = require "headgate.upstream.idle_connections"

--- Return how many of a worker's idle connections to one peer stay open, once they have been idle for half of their timeout.
local function count_spared(workers, connections)
    local open, ms_left, stored = {}, 60000, {}
    for id = 1, connections do
        open[id] = true
    end
    local tick = idle_connections.new({
        worker = { count = function() return workers end },
        sleep = function() end,
        dict = { safe_add = function(_, key, value) stored[key] = stored[key] or value end, get = function(_, key) return stored[key] end },
        connections = {
            remote_address = function() return "10.0.0.1:80" end,
            close_idle = function(id) open[id] = false end,
            list_idle = function()
                local batch = {}
                for id, is_open in ipairs(open) do
                    batch[#batch + 1] = is_open and { id = id, connection = id, ms_left = ms_left } or nil
                end
                return batch
            end,
        },
    })
    for _ = 1, 30 do
        tick()
        ms_left = ms_left - 1000
    end
    local count = 0
    for _, is_open in ipairs(open) do
        count = count + (is_open and 1 or 0)
    end
    return count
end

describe("idle connections to a peer", function()
    it("are spared for a page's requests in each of a few workers", function()
        assert.equal(6, count_spared(4, 10))
    end)

    it("are reduced to one with many workers", function()
        assert.equal(1, count_spared(32, 10))
    end)
end)
