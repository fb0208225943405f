--- Tunes LuaJIT's garbage collector. By default it starts when the heap is twice the live data, and
-- the heap grows by half again before the cycle ends. 10,000 hosts take 20 MiB in a worker, and a
-- cycle over them takes 45 ms, in steps of at most 0.5 ms. A request leaves about 120 bytes of
-- garbage.
local _M = {}
local mt = { __index = _M }

-- The collector's speed, in percent of the allocation rate. A higher one ends a cycle sooner, but
-- pauses longer: in a scrape of 10,000 hosts, 800 paused for 20 ms, 400 for 16, and the default 200
-- for 10 to 15.
local STEPS = 400
-- Pauses are in percent of the live data. A small heap may grow freely. In a large one, this pause
-- costs 0.8 % of a core at 20,000 requests a second, and the default 0.4 %.
local SMALL, SERVING = 300, 160
local SMALL_KIB = 8192
-- Decoding objects leaves more garbage than requests do, and fragments the heap, which never
-- shrinks. This pause costs 14 us an object.
local LOADING = 108
-- LOADING applies from this many decoded objects a second.
local MANY = 500

--- Call this in the master after loading. It collects the garbage that each worker would inherit.
-- @tparam table o collect: collectgarbage; built: function() how many objects were decoded so far
-- @treturn table
function _M.new(o)
    o.collect("collect")
    return setmetatable({ collect = o.collect, built = o.built, seen = 0, pause = 0 }, mt)
end

--- In a worker, when it starts.
function _M:start()
    self.seen = self.built()
    self.collect("setstepmul", STEPS)
    self:tick()
end

--- Call this once a second.
function _M:tick()
    local built, pause = self.built(), SERVING
    if built - self.seen >= MANY then
        pause = LOADING
    elseif self.collect("count") < SMALL_KIB then
        pause = SMALL
    end
    self.seen = built
    if self.pause ~= pause then
        self.pause = pause
        self.collect("setpause", pause)
    end
end

return _M
