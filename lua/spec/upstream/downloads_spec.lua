local downloads = require "headgate.upstream.downloads"

describe("downloads", function()
    local MIB = 2 ^ 20
    local now, disk_bytes, sources, parts

    --- A worker whose poll() runs one round of its timer. All workers share the counters in `parts`.
    local function new_worker()
        local worker = {}
        local timer, current
        local watcher = downloads.new({
            small_bytes = MIB, large_bytes = 16 * MIB, sleep = coroutine.yield,
            current = function() return current end,
            now = function() return now end,
            later = function(_, run)
                timer = coroutine.create(run)
                return coroutine.resume(timer)
            end,
            free = function()
                local free = disk_bytes
                for _, source in ipairs(sources) do
                    free = free - (source.aborted and 0 or source.size)
                end
                return free
            end,
            counters = {
                find_for_limit = function(_, key) return key end,
                set = function(_, key, count) parts[key][worker] = count end,
                sum = function(_, key)
                    local sum = 0
                    for _, count in pairs(parts[key]) do
                        sum = sum + count
                    end
                    return sum
                end,
            },
        })

        function worker.start(has_client)
            local source = { size = 0, sent = 0 }
            function source.bytes() return not source.ended and source.size or nil end
            function source.sent_to_client() return source.sent end
            function source.final_bytes() return source.size end
            function source.abort() source.aborted = true end
            function source.end_request() watcher.forget(source) end
            current = source
            sources[#sources + 1] = source
            source.is_stored = watcher.watch(source, has_client, function(_, reason) source.outgrown, source.reason = true, reason end)
            return source
        end

        --- @treturn boolean whether the timer goes on
        function worker.poll()
            assert(coroutine.resume(timer))
            return coroutine.status(timer) ~= "dead"
        end

        return worker
    end

    local function deliver(source, mib)
        source.size, source.sent = mib * MIB, mib * MIB
    end

    before_each(function()
        now, disk_bytes, sources = 0, 1000 * MIB, {}
        parts = { ["downloads/held KiB"] = {}, ["downloads/running KiB"] = {}, ["downloads/running"] = {} }
    end)

    it("lets a large download go on only for a client that reads it", function()
        local worker = new_worker()
        local read, unread, left, stalled = worker.start(true), worker.start(false), worker.start(true), worker.start(true)
        for _, source in ipairs(sources) do
            deliver(source, 16)
        end
        worker.poll()
        assert.is_nil(unread.outgrown)
        for _, source in ipairs(sources) do
            deliver(source, 17)
        end
        left.sent = nil
        worker.poll()
        assert.same({ false, true, true, false }, { read.aborted or false, unread.aborted, left.aborted, stalled.aborted or false })
        assert.is_true(read.outgrown)

        now = 100
        worker.poll()
        assert.is_nil(read.aborted, "a silent backend is no stalled client")
        deliver(read, 18)
        stalled.size = 18 * MIB
        worker.poll()
        assert.is_nil(read.aborted)
        assert.equal("no client is reading it", stalled.reason)
    end)

    it("gives the downloads of all workers half of the free disk, and ends the largest first", function()
        local first, second = new_worker(), new_worker()
        local endless, export = first.start(true), second.start(true)
        for _, mib in ipairs({ 399, 401, 402 }) do
            assert.equal(mib == 402, endless.aborted == true)
            deliver(endless, mib)
            deliver(export, mib - 300)
            second.poll()
            assert.equal(mib < 402, first.poll())
        end
        assert.matches("half of the free disk", endless.reason)
        assert.is_nil(export.aborted)

        export.end_request()
        assert.is_false(second.poll())
        assert.same({ [first] = 0, [second] = 0 }, parts["downloads/held KiB"])
    end)

    it("counts a complete download until its client has read it, and then stores no further one", function()
        local first, second = new_worker(), new_worker()
        local complete = first.start(true)
        complete.size, complete.ended = 300 * MIB, true
        first.poll()
        assert.same({ true }, { complete.outgrown, complete.aborted })
        assert.is_false(second.start(true).is_stored)

        complete.end_request()
        first.poll()
        assert.is_true(second.start(true).is_stored)
    end)

    it("keeps all but small downloads out of the reserve", function()
        local worker = new_worker()
        local small, medium = worker.start(true), worker.start(true)
        disk_bytes = 0
        deliver(small, 1)
        deliver(medium, 2)
        worker.poll()
        assert.is_nil(small.aborted)
        assert.equal("the disk is full", medium.reason)
    end)
end)
