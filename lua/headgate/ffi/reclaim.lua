--- Makes room in a worker that is nearly full, by closing connections that do no useful work.
--
-- A client that never completes its request reaches no Lua phase, so this code runs just before nginx accepts a connection.
-- It closes slow clients, incomplete requests and idle ("pooled") backend connections, oldest first.
--
-- native.lua copies this function to a separate Lua state, so it can use neither upvalues nor ngx.
-- @tparam string interface the shared C declarations
-- @tparam number exports the address of the headgate_reclaim struct that receives install() and schedule()
-- @tparam function open_table the constructor from connection_table.lua, which classifies the worker's connections
-- @tparam function open_reserve the constructor from control_reserve.lua, which keeps spare descriptors for the control socket
return function(interface, exports, open_table, open_reserve)
    local bit = require "bit"
    local ffi = require "ffi"
    local C, cast = ffi.C, ffi.cast
    require("jit.opt").start("-fuse") -- turns off operand fusion, as in the main Lua state (init/compiler.lua has the reason)

    ffi.cdef(interface .. [[
    extern volatile uintptr_t ngx_current_msec;
    void ngx_rbtree_insert(void *tree, void *node);
    int shutdown(int fd, int how);
    ]])
    exports = cast("headgate_reclaim *", exports)

    -- Each *_SHARE is a fraction of the worker's connection limit. Closing must start well below 15/16: from there on,
    -- nginx closes clients that have sent nothing yet, even if it has only just accepted them.
    local START_SHARE = 7 / 8
    -- In a worker with fewer than 512 connections, the gap between 7/8 and 15/16 is too small for a burst of new clients. During a flood
    -- of slow connections, closing therefore starts BURST connections below nginx's threshold, but never below EARLIEST_SHARE.
    -- For example, with a limit of 256, closing normally starts at 224 connections, and during a flood at 240 - 32 = 208.
    local NGINX_CLOSES_SHARE = 15 / 16
    local EARLIEST_SHARE = 3 / 4
    local BURST = 32
    local FLOOD = 2 * BURST -- up to this many incomplete requests may be a normal burst
    local SPARED_SHARE = 1 / 32 -- never close the newest incomplete requests, which are probably still arriving
    local MAX_CLOSED_AT_ONCE = 32
    local CANDIDATES_LIFETIME_MS = 10000
    -- A candidate that is receiving a request expires sooner, because close() cannot detect that an HTTP/2 upload has since finished.
    local RECEIVING_LIFETIME_MS = 1000
    local RESCAN_SHARE = 1 / 256 -- after a scan without candidates, wait for this many calls of make_room() before scanning again
    local SAMPLE_SIZE = 128
    local USUAL_HEADER_TIMEOUT_MS = 60000
    local SHUT_RDWR = 2
    -- A slow client that reconnects whenever it is closed would keep the worker busy with TLS
    -- handshakes. In each period, it may replace only this share of the worker's connections.
    local REPLACED_TLS_SHARE = 1 / 256
    local PERIOD_MS = 1000

    local reserve = open_reserve()
    -- The view of nginx's connection table, which install() creates. This file uses:
    --   slots, limit   the size of the table, and the number of connections for which the worker has file descriptors
    --   busy()         the number of connections in use, without idle keep-alive clients
    --   at(slot)       the connection, and its further fields: serial `number`, count of `requests`, and `start_time`
    --   kind_of(slot)  a class such as "pooled", "incomplete" or "receiving" (waiting for a body, or HTTP/2)
    --   census()       scans the table, and lists the slots that are `pooled`, `incomplete` or `excess`.
    --                  Excess slots are the slow connections of the client IPs that have too many.
    local connections
    -- Closing starts above start_at busy connections, or above flood_start_at during a flood of slow connections.
    local start_at, flood_start_at
    local flooded = false
    -- The connections to close, in order. A scan is expensive, so its result serves many calls.
    local candidates = {}
    local next_candidate = 1
    local listed_at = 0
    local calls_since_listing = 0
    local slow_clients = {} -- the number of slow connections of each client IP that had too many at the last listing
    local closed_tls = {} -- by client IP, the number of TLS connections that were closed in this period
    local period_end = 0

    local function has_timer(event)
        return bit.band(event.flags, C.HEADGATE_TIMER_SET) ~= 0
    end

    --- Milliseconds until nginx would give up on a connection; an estimate for HTTP/2.
    local function time_left(slot)
        local c, socket = connections.at(slot)
        local deadline = socket.start_time + USUAL_HEADER_TIMEOUT_MS
        if has_timer(c.read) then
            deadline = c.read.timer.key
        end
        return tonumber(deadline) - listed_at
    end

    --- Return about `count` of the smallest numbers, in order. Sorting all of them would stall
    -- the worker for several milliseconds, so a sample decides which ones are small enough.
    local function smallest(numbers, count)
        local step = math.max(1, math.floor(#numbers / SAMPLE_SIZE))
        local sample = {}
        for i = 1, #numbers, step do
            table.insert(sample, numbers[i])
        end
        table.sort(sample)
        -- Each sampled number stands for `step` numbers. If the sample has no such index, as for a count of 0, nothing is selected.
        local largest = sample[math.ceil(count / step)] or -math.huge
        local result = {}
        for _, number in ipairs(numbers) do
            if number <= largest then
                table.insert(result, number)
            end
        end
        table.sort(result)
        return result
    end

    --- Append the oldest of some slots to the candidates, and leave out the newest `spared`.
    local function add_candidates(slots, spared)
        local keys = {}
        for i, slot in ipairs(slots) do
            -- Pack the remaining time and the slot into one number, because numbers sort much faster than tables.
            -- With 1000 slots, 25 ms left in slot 7 gives 25007. The modulo below recovers the slot.
            keys[i] = time_left(slot) * connections.slots + slot
        end
        local count = math.min(#keys - spared, connections.limit - start_at)
        local oldest = smallest(keys, count)
        for i = 1, math.min(#oldest, count) do
            local slot = oldest[i] % connections.slots
            local _, socket = connections.at(slot)
            table.insert(candidates, {
                slot = slot, kind = connections.kind_of(slot),
                number = tonumber(socket.number), requests = tonumber(socket.requests),
            })
        end
    end

    -- Scan the table and rebuild the candidates. Other connections are listed only if no excess slow connection can be closed.
    local function list_candidates()
        local census = connections.census()
        local spared = math.ceil(connections.limit * SPARED_SHARE)
        candidates = {}
        next_candidate = 1
        listed_at = tonumber(C.ngx_current_msec)
        calls_since_listing = 0
        slow_clients = census.slow_clients
        flooded = #census.excess > FLOOD
        if not flooded and connections.busy() <= start_at then
            return
        end
        add_candidates(census.excess, spared)
        if #candidates == 0 then
            add_candidates(census.pooled, 0) -- spare none
            add_candidates(census.incomplete, spared)
        end
    end

    --- Have nginx close a connection right now, as if its timeout had passed.
    local function time_out(c)
        c.read.flags = bit.bor(c.read.flags, C.HEADGATE_TIMED_OUT)
        c.read.handler(c.read)
    end

    -- c.ssl covers two pointers of nginx's connection, which are both NULL until a TLS handshake begins.
    local function has_tls(c)
        return c.ssl[0] ~= nil or c.ssl[1] ~= nil
    end

    -- Count a closed client. For a flooding client IP, also count its closed TLS connections, for limit_reconnects().
    local function count_closed(c)
        exports.closed = exports.closed + 1
        local ip = connections.ip_of(c)
        if (slow_clients[ip] or 0) > FLOOD and has_tls(c) then
            if C.ngx_current_msec >= period_end then
                period_end = tonumber(C.ngx_current_msec) + PERIOD_MS
                closed_tls = {}
            end
            closed_tls[ip] = (closed_tls[ip] or 0) + 1
        end
    end

    --- Close a connection that was just accepted, if its client IP has replaced too many already.
    local function limit_reconnects(c)
        if c == nil or c.fd == -1 then
            return -- nginx has accepted nothing
        end
        if has_tls(c) or not has_timer(c.read) then
            return -- nginx is already working on the connection
        end
        if (closed_tls[connections.ip_of(c)] or 0) > connections.limit * REPLACED_TLS_SHARE then
            count_closed(c)
            time_out(c)
        end
    end

    --- Close a candidate, unless it has made progress since it was listed.
    -- @treturn boolean whether it was closed
    local function close(candidate)
        local c, socket = connections.at(candidate.slot)
        -- A different serial number means that the slot now holds another connection.
        if connections.kind_of(candidate.slot) ~= candidate.kind
            or socket.number ~= candidate.number or socket.requests ~= candidate.requests then
            return false
        end
        if candidate.kind == "pooled" then
            time_out(c) -- at once, so that no request can take it from the pool any more
        else
            -- nginx sees this as a client that has left, and cleans up in its usual way.
            C.shutdown(c.fd, SHUT_RDWR)
            count_closed(c)
        end
        return true
    end

    --- nginx closes idle clients only when its table is nearly full. If the file descriptors would
    -- run out before that, close them here. Idle clients may take half of the remaining capacity,
    -- because each needs a second descriptor for its next request.
    local function close_idle_clients()
        for _ = 1, MAX_CLOSED_AT_ONCE do
            local count, oldest = connections.idle_clients()
            local remaining = connections.limit - connections.busy()
            if count <= math.max(remaining / 2, connections.limit * SPARED_SHARE) then
                return
            end
            time_out(oldest)
        end
    end
    jit.off(close_idle_clients) -- closing may call back into Lua, which is forbidden from compiled code

    --- Close candidates until the number of busy connections is back at the threshold. Scan for new candidates when necessary.
    local function make_room()
        if connections.limit < connections.slots then
            close_idle_clients()
        end
        if connections.busy() <= flood_start_at then
            return
        end
        -- If the last scan found nothing, the worker is full of useful work. Do not scan again for every new connection.
        calls_since_listing = calls_since_listing + 1
        local may_search = #candidates > 0 or calls_since_listing > connections.limit * RESCAN_SHARE
        local first = candidates[next_candidate]
        local lifetime = CANDIDATES_LIFETIME_MS
        if first and first.kind == "receiving" then
            lifetime = RECEIVING_LIFETIME_MS
        end
        local needs_more = may_search and not first
        local list_has_expired = C.ngx_current_msec - listed_at > lifetime
        if needs_more or list_has_expired then
            list_candidates()
        end
        local target = flooded and flood_start_at or start_at
        local needed = math.min(connections.busy() - target, MAX_CLOSED_AT_ONCE)
        while needed > 0 and candidates[next_candidate] do
            if close(candidates[next_candidate]) then
                needed = needed - 1
            end
            next_candidate = next_candidate + 1
        end
    end

    --- Run an action and log its error, because an error that escapes from a C callback would crash the worker.
    local function safely(action, argument)
        local ok, err = pcall(action, argument)
        if not ok then
            io.stderr:write("headgate: ", tostring(err), "\n")
        end
    end

    -- Replaces nginx's accept handler on the listening sockets.
    local function on_accept(event)
        safely(make_room)
        -- nginx does not say which connection it has accepted, so note the free slot that it will use next.
        -- period_end is 0 until the first flood of TLS connections.
        local next_free = period_end > 0 and connections.next_free()
        C.ngx_event_accept(event)
        reserve.keep_listening() -- a failed accept pauses all sockets, but the control socket must stay open
        if next_free and C.ngx_current_msec < period_end then
            safely(limit_reconnects, next_free)
        end
    end
    jit.off(on_accept) -- LuaJIT forbids compiled code to call a C function that may call back into Lua

    -- Replaces the accept handler on the control socket, through which the daemon talks to nginx. reserve.make_room() frees a file
    -- descriptor for the waiting connection, and returns false if it has closed that connection instead.
    local function on_control_accept(event)
        safely(make_room)
        if reserve.make_room() then
            C.ngx_event_accept(event)
        end
    end
    jit.off(on_control_accept)

    local timer = ffi.new("headgate_event")
    timer.handler = function() safely(make_room) end
    timer.log = C.ngx_cycle.log

    --- Make room after the current turn of the event loop. This is for requests that arrive on existing connections.
    -- Their Lua phase cannot close connections directly, because closing may itself run Lua code.
    exports.schedule = function()
        if not has_timer(timer) then
            -- Add the event to nginx's timer tree, with a deadline (the key) of now.
            timer.flags = C.HEADGATE_TIMER_SET
            timer.timer.key = C.ngx_current_msec
            C.ngx_rbtree_insert(C.ngx_event_timer_rbtree, timer.timer)
        end
    end

    --- Hook into every listening socket. Returns the number of busy connections above which
    -- closing starts.
    -- @param shape the measured sizes and offsets of the connection table in this nginx build
    -- @param trusted a C string with the CIDRs of the trusted proxies, which may have any number of slow connections
    exports.install = function(shape, trusted)
        connections = open_table(shape, ffi.string(trusted))
        start_at = math.floor(connections.limit * START_SHARE)
        local below_burst = connections.limit * NGINX_CLOSES_SHARE - BURST
        local earliest = connections.limit * EARLIEST_SHARE
        flood_start_at = math.min(start_at, math.floor(math.max(below_burst, earliest)))
        local hook = cast("void (*)(headgate_event *)", on_accept)
        for slot = 0, connections.slots - 1 do
            local c = connections.at(slot)
            local is_listener = c.fd ~= -1 and cast("void *", c.read.handler) == cast("void *", C.ngx_event_accept)
            if is_listener then
                local is_control_socket = reserve.adopt(c)
                c.read.handler = is_control_socket and on_control_accept or hook
            end
        end
        return start_at
    end
end
