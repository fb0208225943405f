--- Bounds the disk space of "downloads": responses of unknown length that nginx is writing into the cache. nginx has no limit for them,
-- and all that Lua can do is to abort one, which also cuts the client's response.
local _M = {}

local POLL_SECONDS = 0.2
local KIB = 1024
local HELD_KEY = "downloads/held KiB"
-- A client that has taken no byte for this long has stopped reading. nginx waits as long by default.
local STALLED_SECONDS = 60

--- @tparam table deps
--   current      returns the download of the current request; see ffi/download.lua
--   small_bytes  a download up to this size may use the disk's reserve
--   large_bytes  a download above this size is "large", and goes on only for a client that is reading it
--   free         returns the bytes that may be written until only the disk's reserve is left
--   counters     see shared/counters.lua
--   later, sleep, now
function _M.new(deps)
    local counters = deps.counters
    local watched = {}
    local is_polling, has_published = false, false
    local own_held_kib = 0
    local self = {}

    local function add_other_workers(key, own)
        local counter = counters:find_for_limit(key)
        if not counter then
            return own
        end
        counters:set(counter, own)
        return counters:sum(counter)
    end

    local function update_size(download)
        local bytes = download.has_ended and download.bytes or download.source:bytes()
        if not bytes then
            download.has_ended, bytes = true, download.source:final_bytes()
        end
        download.has_grown, download.bytes = bytes ~= download.bytes, bytes
    end

    --- A download that has ended keeps its file until the client has read it.
    -- @treturn number the bytes that the large downloads of all workers hold
    -- @treturn number the average KiB of those that are still running
    local function measure()
        local held_kib, running_kib, running = 0, 0, 0
        for key, download in pairs(watched) do
            update_size(download)
            if download.bytes > deps.large_bytes then
                local kib = math.floor(download.bytes / KIB)
                held_kib = held_kib + kib
                if not download.has_ended then
                    running_kib, running = running_kib + kib, running + 1
                end
            elseif download.has_ended then
                watched[key] = nil
            end
        end
        if held_kib == 0 and not has_published then
            return 0, 0
        end
        has_published, own_held_kib = held_kib > 0, held_kib
        running_kib, running = add_other_workers("downloads/running KiB", running_kib), add_other_workers("downloads/running", running)
        return add_other_workers(HELD_KEY, held_kib) * KIB, running_kib / math.max(running, 1)
    end

    local function is_being_read(download)
        local sent = download.has_client and download.source:sent_to_client()
        if sent and sent ~= download.sent then
            download.sent, download.read_at = sent, deps.now()
        end
        return sent and deps.now() - download.read_at < STALLED_SECONDS
    end

    local function reason_to_abort(download, held_bytes, average_kib)
        local free_bytes = deps.free()
        if free_bytes <= 0 then
            return "the disk is full"
        elseif download.bytes <= deps.large_bytes then
            return nil
        elseif not is_being_read(download) then
            return "no client is reading it"
        end
        -- The downloads have taken half of the free space once they equal what is left. Ending those above the average spares an
        -- ordinary download beside an endless one.
        local is_above_average = math.floor(download.bytes / KIB) >= average_kib
        return held_bytes > free_bytes and is_above_average and "such answers have taken half of the free disk" or nil
    end

    local function check()
        local held_bytes, average_kib = measure()
        for key, download in pairs(watched) do
            if download.has_grown and download.bytes > deps.small_bytes then
                local reason = not download.has_ended and reason_to_abort(download, held_bytes, average_kib) or nil
                if reason or download.bytes > deps.large_bytes then
                    download.on_outgrown(key, reason)
                end
                if reason then
                    watched[key] = nil
                    download.source:abort()
                end
            end
        end
    end

    -- A single timer sleeps in a loop, because after a reload the old worker still has downloads, but can no longer set timers.
    local function poll()
        repeat
            deps.sleep(POLL_SECONDS)
            check()
        until not next(watched) and not has_published
        is_polling = false
    end

    --- Watch the download of the current response. Call this in the header filter, and call forget(key) when the request ends.
    -- @tparam boolean has_client false if the body goes only into the cache
    -- @tparam function on_outgrown gets the key while the download is too large for the cache, and a reason if it is being aborted
    -- @treturn boolean false if the response must not be stored
    function self.watch(key, has_client, on_outgrown)
        -- Once a quarter of the free disk is taken, further responses pass without a file, so that none of them has to be cut.
        local held_bytes = add_other_workers(HELD_KEY, own_held_kib) * KIB
        if held_bytes > 0 and 3 * held_bytes > deps.free() then
            return false
        end
        is_polling = is_polling or deps.later(0, poll) ~= nil
        if is_polling then
            watched[key] = { source = deps.current(), has_client = has_client, on_outgrown = on_outgrown, read_at = deps.now() }
        end
        return is_polling
    end

    function self.forget(key)
        if watched[key] then -- assigning nil to a missing key would add the key, and rehash the table
            watched[key] = nil
        end
    end

    return self
end

return _M
