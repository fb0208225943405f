--- A binary heap of waiting requests, with the lowest ticket at index 1. Equal tickets are ordered by the field `arrival`.
-- While a waiter is in the heap, its field `position` is its index.
local floor = math.floor

local _M = {}

local function precedes(a, b)
    if a.ticket ~= b.ticket then
        return a.ticket < b.ticket
    end
    return a.arrival < b.arrival
end

local function put(heap, position, waiter)
    heap[position], waiter.position = waiter, position
end

--- Put the waiter into the gap at `position`, and move it up or down to its place.
local function settle(heap, position, waiter)
    while position > 1 and precedes(waiter, heap[floor(position / 2)]) do
        put(heap, position, heap[floor(position / 2)])
        position = floor(position / 2)
    end
    while true do
        local child = 2 * position
        if heap[child + 1] and precedes(heap[child + 1], heap[child]) then
            child = child + 1
        end
        if not (heap[child] and precedes(heap[child], waiter)) then
            return put(heap, position, waiter)
        end
        put(heap, position, heap[child])
        position = child
    end
end

function _M.insert(heap, waiter)
    settle(heap, #heap + 1, waiter)
end

function _M.remove(heap, waiter)
    local last = table.remove(heap)
    if last ~= waiter then
        settle(heap, waiter.position, last)
    end
    waiter.position = nil
end

return _M
