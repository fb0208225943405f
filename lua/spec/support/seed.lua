-- busted loads this file before the specs. Each test starts from the same seed, so its random inputs do not depend on the tests before it.
local busted = require "busted"

local seed = tonumber(os.getenv("LUA_SEED") or os.getenv("HEADGATE_TEST_SEED")) or 1

busted.subscribe({ "test", "start" }, function()
    math.randomseed(seed)
    return nil, true -- lets the other subscribers run
end)

return true
