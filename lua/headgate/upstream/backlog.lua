--- Estimates how far each peer (endpoint) is behind with its requests, for the algorithm "adaptive".
--
-- A peer's "backlog" is the number of its open requests, less those that later requests have overtaken. Requests that wait in the pod's
-- queue therefore count, and idle event streams and long polls soon do not. A request whose end is never reported, as when its worker
-- dies, is forgotten in the same way.
--
-- All workers share one "cell" for each peer, which a hash selects. Nothing is allocated, locked or cleaned up, because an error in the
-- estimate is soon forgotten, too. docs/design/adaptive-balancing.md has the reasons, and the rate at which two peers share a cell.
local bit = require "bit"
local ffi = require "ffi"

local mapping = require "headgate.shared.mapping"

local band, rshift, max, min = bit.band, bit.rshift, math.max, math.min

local _M = {}

pcall(ffi.cdef, [[
typedef struct {
    uint32_t last_number; /* of the latest request that was sent to the peer */
    uint8_t backlog;
    uint8_t errors;       /* 1 if the last request failed, plus 2 * the requests for which the peer is still on probation */
    uint8_t lost_turns;   /* this field and the next belong to algorithm/adaptive.lua */
    uint8_t credit;
} headgate_backlog_cell;
]])

local CELLS = 2 ^ 19
local MAX_BACKLOG = 255
-- For this many requests, a peer's own error is remembered. One that fails 30 % of them has 16 successes in a row only 0.3 % of the time.
local PROBATION = 16
-- Request numbers wrap around at 2^31, so that they stay positive in the signed results of the bit library.
local NUMBER_MASK = 0x7fffffff
-- Old workers use the cells during a reload. If the struct or the hash changes, so must the "1".
local ADDRESS_KEY = "backlog/1/" .. CELLS

--- Call this in nginx's master process.
-- @tparam table deps
--   lossless_dict  a shared dict that never loses entries
--   keyed_hash     function(text) returns at least three bytes. All workers must use the same key, and tenants must not know it.
--   request_key    function() returns a number that identifies the current request in this worker
-- @return the estimate, or nil and an error message
function _M.open(deps)
    local memory, err = mapping.find_or_create(deps.lossless_dict, ADDRESS_KEY, CELLS * ffi.sizeof("headgate_backlog_cell"))
    if not memory then
        return nil, err
    end
    local cells, request_key = ffi.cast("headgate_backlog_cell *", memory), deps.request_key
    -- The "ticket" of an open request is its number at the peer * CELLS + the index of the peer's cell. A table would cost an allocation.
    local tickets = {}
    local self = { cells = cells }

    --- A namespace's upstreams share the cell of a pod. Another namespace gets its own, even if it lists the same address.
    -- @tparam string upstream_id such as "shop/web/80"
    -- @treturn number an index into `cells`
    function self.cell_index(upstream_id, address)
        local namespace = upstream_id:match("^[^/]*")
        local a, b, c = deps.keyed_hash(namespace .. "/" .. address):byte(1, 3)
        return (a * 65536 + b * 256 + c) % CELLS
    end

    --- Count a try of the current request, which must have a log phase. A retry replaces the ticket, so the failed try stays in its peer's
    -- backlog until it is overtaken.
    function self.add_request(cell_index)
        local cell = cells[cell_index]
        local number = band(cell.last_number + 1, NUMBER_MASK)
        cell.last_number = number
        cell.backlog = min(cell.backlog + 1, MAX_BACKLOG)
        tickets[request_key()] = number * CELLS + cell_index
    end

    --- Remove the current request from its peer's backlog, with three quarters of those that it has overtaken. If all of those were
    -- removed, one quick request would make a pod that is full of long ones look idle. A failed request overtakes none, because a full
    -- pod refuses requests at once. This does nothing for a request without a ticket.
    function self.complete_request(failed, is_own_error)
        local key = request_key()
        local ticket = tickets[key]
        if not ticket then
            return
        end
        tickets[key] = nil
        local cell_index = ticket % CELLS
        local cell, number = cells[cell_index], (ticket - cell_index) / CELLS
        -- The backlog stands for the latest requests: those that were sent after this one, this one, and the overtaken ones before it.
        local sent_later = band(cell.last_number - number, NUMBER_MASK)
        local overtaken = cell.backlog - sent_later - 1
        local is_already_forgotten = overtaken < 0
        if not is_already_forgotten then
            cell.backlog = sent_later + (failed and overtaken or rshift(overtaken, 2))
        end
        local probation = is_own_error and PROBATION or max(rshift(cell.errors, 1) - 1, 0)
        cell.errors = 2 * probation + (failed and 1 or 0)
    end

    return self
end

return _M
