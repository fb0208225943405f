--- The default load-balancing algorithm, "adaptive": round robin, in which a peer (endpoint) that is behind with its requests gives its
-- turn to one that is much less behind. backlog.lua estimates how far each peer is behind.
--
-- The estimate can be wrong, so its effect is bounded: a peer gets between an eighth and one and a half times its share.
local bit = require "bit"

local eligible = require "headgate.upstream.algorithm.eligible"
local round_robin = require "headgate.upstream.algorithm.round_robin"

local band, max, min = bit.band, math.max, math.min
local next_in_turn = round_robin.pick

local _M = setmetatable({}, { __index = round_robin })
local mt = { __index = _M }

-- A peer without requests could never show that its backlog is idle. So it gives away at most this many turns in a row.
local MAX_LOST_TURNS = 7
-- A turn moves only if its owner has more than this many times the taker's load. Smaller differences are often noise from idle streams,
-- and would spread one pod's overload to the others.
local MIN_LOAD_RATIO = 3
-- A peer may look idle because it does no work. So it pays for each extra turn with credit, of which each of its own turns earns 1.
local EXTRA_TURN_PRICE = 2
local MAX_CREDIT = 8 * EXTRA_TURN_PRICE
-- This is added to the load of a peer that must not take a turn, and is higher than any real load.
local BARRED = 1000
-- Masks for a cell's `errors`.
local LAST_ERROR, ALL_ERRORS = 1, 0xff

function _M.new(peers, previous, options)
    local self = round_robin.new(peers, previous, options)
    local backlog = options.backlog
    if #peers == 1 or not backlog then
        return self
    end
    for _, peer in ipairs(peers) do
        peer.cell_index = peer.cell_index or backlog.cell_index(options.upstream_id, peer.address)
    end
    self.cells = backlog.cells
    return setmetatable(self, mt)
end

local function peer_at(self, position)
    return self.peers[position % #self.peers + 1]
end

--- A peer takes no extra turn during its slow start, without enough credit, or soon after an error, because errors tend to be quick.
-- The last two conditions change with every request. They are arithmetic, because LuaJIT compiles a trace for each path through branches.
local function load_of_candidate(self, ctx, position, barring_errors)
    local peer = peer_at(self, position)
    local is_in_slow_start = peer.share
    if is_in_slow_start or not eligible(peer, ctx) then
        return BARRED
    end
    local cell = self.cells[peer.cell_index]
    local missing_credit = max(EXTRA_TURN_PRICE - cell.credit, 0)
    return cell.backlog / peer.weight + (missing_credit + band(cell.errors, barring_errors)) * BARRED
end

--- Compare four neighbors at a random place in the list, so that the cost does not grow with the number of peers. A loop would keep
-- LuaJIT from compiling the balancer phase as one trace.
-- @treturn table|nil the least loaded of them, if it is much less loaded than the owner of the turn
local function find_less_loaded(self, ctx, owner, owner_cell)
    -- If the owner is on probation too, the errors may be the whole Service's, and barring all peers would leave plain round robin.
    local barring_errors = owner_cell.errors > LAST_ERROR and LAST_ERROR or ALL_ERRORS
    local start = self.random(#self.peers)
    local first = load_of_candidate(self, ctx, start, barring_errors)
    local second = load_of_candidate(self, ctx, start + 1, barring_errors)
    local third = load_of_candidate(self, ctx, start + 2, barring_errors)
    local fourth = load_of_candidate(self, ctx, start + 3, barring_errors)
    local least = min(first, second, third, fourth)
    if least >= owner_cell.backlog / owner.weight / MIN_LOAD_RATIO then
        return nil
    end
    local offset = least == first and 0 or least == second and 1 or least == third and 2 or 3
    local peer = peer_at(self, start + offset)
    return peer
end

--- Unless ctx.adapts is set, this is plain round robin.
function _M:pick(ctx)
    local owner = next_in_turn(self, ctx)
    if not owner or not ctx.adapts then
        return owner
    end
    local cell = self.cells[owner.cell_index]
    local may_lose_turn = cell.backlog > 0 and cell.lost_turns < MAX_LOST_TURNS
    local taker = may_lose_turn and find_less_loaded(self, ctx, owner, cell)
    cell.credit = min(cell.credit + 1, MAX_CREDIT)
    if not taker then
        cell.lost_turns = 0
        return owner
    end
    cell.lost_turns = cell.lost_turns + 1
    local taker_cell = self.cells[taker.cell_index]
    taker_cell.credit = max(taker_cell.credit - EXTRA_TURN_PRICE, 0) -- Another worker may have spent the credit meanwhile.
    return taker
end

return _M
