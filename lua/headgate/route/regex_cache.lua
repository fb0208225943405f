--- Keeps what was made of patterns while they are in use. The cache of ngx.re would keep those of
-- deleted routes until it is full, so a worker would grow for as long as routes change.
local max = math.max

local _M = {}

-- What was not used for a whole period is dropped. A period lasts at least this long, and until
-- enough patterns are new: without changes nothing is compiled twice.
local PERIOD_MS = 60000
local FEW, SHARE = 16, 1 / 8

--- @tparam function make function(pattern, options) gives what is kept
-- @tparam function clock gives milliseconds
-- @treturn function as make
function _M.new(make, clock)
    -- By options, then by pattern.
    local recent, older = {}, {}
    local began, used, made = clock(), 0, 0

    local function add(pattern, options)
        local entry = older[options] and older[options][pattern]
        if not entry then
            entry, made = make(pattern, options), made + 1
            if made >= max(FEW, used * SHARE) and clock() - began >= PERIOD_MS then
                recent, older, began, used, made = {}, recent, clock(), 0, 0
            end
        end
        recent[options] = recent[options] or {}
        recent[options][pattern], used = entry, used + 1
        return entry
    end

    return function(pattern, options)
        local entries = recent[options]
        return entries and entries[pattern] or add(pattern, options)
    end
end

return _M
