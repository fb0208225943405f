--- The fair queue, in which the waiting clients of an upstream take turns. Only a request that has to wait runs this code.
--
-- A queue serves the lowest ticket first (queue.lua). A request normally keeps the ticket that it draws. Here, its ticket is at least one
-- "round" above that of its client's previous request, where a round is the current length of the queue. So a client with one request
-- passes a client with forty, and clients with one request each keep their order of arrival.
--
-- docs/design/load-balancing.md has the reasons.
local ffi = require "ffi"

local client_name = require "headgate.http.client_name"
local increment = require "headgate.shared.tally"
local mapping = require "headgate.shared.mapping"

local max, min = math.max, math.min

local _M = {}

pcall(ffi.cdef, [[
typedef struct {
    double client;      /* a part of the client's hash, which tells apart the clients that share this cell */
    double last_ticket;
} headgate_turn_cell;
]])

local CELLS = 2 ^ 16
-- Old workers use the cells during a reload. If the struct or the hash changes, so must the "1".
local ADDRESS_KEY = "turns/1/" .. CELLS
-- New tickets are drawn this many rounds below the one being served. So an idle client gets a page and its first files at once.
local SAVED_ROUNDS = 6
-- With this limit, the tickets of the longest queue stay within the range that queue.lua can compare.
local MAX_ROUND = 1024
local IPV6_PREFIX_BITS = 64
-- A count is deleted with its last request, so this only removes those of a dead worker. It exceeds the longest queue timeout.
local COUNT_SECONDS = 900

local function identify_client(r, get)
    local claims = r and r.claims
    if claims and claims.sub then
        return client_name.of_subject(claims)
    elseif r and r.password_user then
        return client_name.of_password_user(r.password_user)
    end
    return client_name.of_address(get("binary_remote_addr"), IPV6_PREFIX_BITS)
end

local function round_of(queue)
    return min(queue:total() + 1, MAX_ROUND)
end

--- Call this in nginx's master process.
-- @tparam table deps
--   dict           the shared dict for the state of peers
--   lossless_dict  a shared dict that never loses entries
--   counters       see shared/counters.lua
--   keyed_hash     function(text) returns at least eight bytes. All workers must use the same key, and clients must not know it.
--   get            reads an nginx variable
-- @return the functions below, or nil and an error message
function _M.open(deps)
    local memory, err = mapping.find_or_create(deps.lossless_dict, ADDRESS_KEY, CELLS * ffi.sizeof("headgate_turn_cell"))
    if not memory then
        return nil, err
    end
    local cells, dict = ffi.cast("headgate_turn_cell *", memory), deps.dict
    local self = {}

    local function find_client(queue, r)
        local hash = deps.keyed_hash(queue.ticket_key .. "\n" .. identify_client(r, deps.get))
        local a, b, c, d, e, f = hash:byte(1, 6)
        return {
            cell = cells[a * 256 + b], id = ((c * 256 + d) * 256 + e) * 256 + f + 1, -- never 0, which is the ID in an unused cell
            -- A dead worker cannot decrement its counts, so they all start again under new keys.
            count_key = "waiting/" .. hash:sub(1, 8) .. deps.counters:losses(),
        }
    end

    --- A client may hold only as many places as are still free, in a queue of twice the size. So a client that is alone gets `size`
    -- places, and always leaves room for the next one. Clients with one request each get `size` places together.
    -- @tparam table|nil r the request object of the route's filters
    -- @treturn table|nil the waiter, for which leave() must follow; nil if there is no place
    function self.join(queue, size, deadline, r)
        local client = find_client(queue, r)
        local own_places = dict:get(client.count_key) or 0
        if own_places == 0 and queue:count("newcomers") >= size then
            return nil
        end
        local cell, round = client.cell, round_of(queue)
        local waiter = queue:join(2 * size - own_places, deadline, function(drawn)
            if cell.client ~= client.id then
                cell.client, cell.last_ticket = client.id, -math.huge
            elseif own_places == 0 then -- The cell may be older than the queue's tickets, which start again after a long pause.
                cell.last_ticket = min(cell.last_ticket, drawn + SAVED_ROUNDS * round)
            end
            local ticket = max(drawn, cell.last_ticket + round)
            cell.last_ticket = ticket
            return ticket
        end)
        if not waiter then
            return nil
        end
        waiter.client, waiter.round, waiter.is_newcomer = client, round, own_places == 0
        if waiter.is_newcomer then
            queue:add("newcomers", 1)
        end
        waiter.is_counted = increment(dict, client.count_key, COUNT_SECONDS) and dict:expire(client.count_key, COUNT_SECONDS)
        return waiter
    end

    --- Call this before the waiter is removed from the queue.
    function self.leave(queue, waiter)
        local client = waiter.client
        if waiter.is_admitted then
            queue:skip_to(waiter.ticket - SAVED_ROUNDS * round_of(queue))
        elseif client.cell.client == client.id then -- A client does not pay for a turn that it never got.
            client.cell.last_ticket = client.cell.last_ticket - waiter.round
        end
        if waiter.is_newcomer then
            queue:add("newcomers", -1)
        end
        if waiter.is_counted and (dict:incr(client.count_key, -1) or 0) <= 0 then
            dict:delete(client.count_key)
        end
    end

    return self
end

return _M
