--- Keeps the keys of a provider current between two pushes, and without the daemon. One worker
-- fetches them and leaves them in a shared dict for the others. They replace the pushed keys until
-- the daemon pushes different ones.
local json = require "headgate.filter.authenticate.json"
local keys = require "headgate.filter.authenticate.keys"

local _M = {}

-- In seconds: the least time between two fetches, how long one may take, and the age at which keys
-- are fetched although no token asks for it.
local PAUSE, TIMEOUT, STALE, POLL = 10, 5, 600, 0.02
local REQUEST = { method = "GET", timeout = TIMEOUT }

local function read(body)
    local set = body and json.object(body)
    local list = set and keys.published(set.keys)
    return list and list[1] and list or nil
end

--- @tparam table o ngx, dict, now, call, later: of the PDK; prepare(endpoint, r, request): gives
--   the arguments of call, or nil and an error
-- @treturn table current(provider, r) and renewed(provider, r)
function _M.new(o)
    local ngx, dict, now = o.ngx, o.dict, o.now

    local function fetch(exiting, provider, upstream, request)
        local answer, err
        if not exiting then
            answer, err = o.call(upstream, request)
        end
        if answer and answer.status == 200 and read(answer.body) then
            dict:set("keys " .. provider.keysID, answer.body)
            dict:set("keys at " .. provider.keysID, now())
        elseif not exiting then
            ngx.log(ngx.WARN, "the keys of ", provider.issuer, " were not fetched: ",
                err or answer.status == 200 and "none is usable" or "status " .. answer.status)
        end
        dict:delete("keys running " .. provider.keysID)
    end

    --- The fetch runs in a timer, so it does not end with the request that asked for it.
    local function begin(provider, r)
        local running = "keys running " .. provider.keysID
        local upstream, request = o.prepare(provider.jwks, r, REQUEST)
        if upstream and dict:add("keys asked " .. provider.keysID, true, PAUSE) then
            dict:set(running, true, TIMEOUT)
            if not o.later(0, fetch, provider, upstream, request) then
                dict:delete(running)
            end
        end
    end

    local function adopt(provider)
        local at = dict:get("keys at " .. provider.keysID)
        local list = at and at ~= provider.fetched and read(dict:get("keys " .. provider.keysID))
        if list then
            provider.usable, provider.fetched = list, at
        end
    end

    local self = {}

    --- The newest keys that this host knows. It never waits.
    function self.current(provider, r)
        if provider.jwks then
            adopt(provider)
            provider.first_used = provider.first_used or now()
            if now() - (provider.fetched or provider.first_used) > STALE and not r.explaining then
                begin(provider, r)
            end
        end
        return provider.usable
    end

    --- Fetch the keys, unless that was tried a moment ago, and wait for a fetch that is running.
    function self.renewed(provider, r)
        if provider.jwks and not r.explaining then
            begin(provider, r)
            local running, deadline = "keys running " .. provider.keysID, now() + TIMEOUT
            -- The first pause lets a worker that has just won the fetch say that it runs.
            repeat
                ngx.sleep(POLL)
            until not dict:get(running) or now() >= deadline
            r:refresh()
            adopt(provider)
        end
        return provider.usable
    end

    return self
end

return _M
