--- Follows an identity provider's key rotation from inside nginx. Normally the headgate daemon pushes the signing keys (JWKS), but they
-- can change between two pushes or while the daemon is down. One worker then fetches the keys and stores them in a shared dict for the
-- other workers. The fetched keys replace the pushed keys until the daemon pushes different ones.
--
-- Fields of a `provider`:
--   jwks        the HTTP endpoint that serves its keys; nil if it has none
--   keysID      identifies the keys that the daemon has pushed
--   usable      the parsed keys that this worker uses
--   fetched     when these keys were fetched; nil for pushed keys
--   first_used  when this worker first used the provider
--
-- Entries of the shared dict, where ID is the keysID:
--   "keys ID"          the fetched JWKS as JSON
--   "keys at ID"       when it was fetched
--   "keys asked ID"    exists for MIN_FETCH_INTERVAL after a fetch has started
--   "keys running ID"  exists while a fetch is in progress
local json = require "headgate.filter.authenticate.json"
local keys = require "headgate.filter.authenticate.keys"

local _M = {}

-- All times are in seconds.
local MIN_FETCH_INTERVAL = 10
local TIMEOUT = 5
local MAX_AGE = 600 -- keys of this age are refetched in the background, even if they still verify all tokens
local POLL_INTERVAL = 0.02 -- how often a waiting request checks whether the fetch has ended
local REQUEST = { method = "GET", timeout = TIMEOUT }

-- Return the usable public keys of a JWKS document, or nil if it has none.
local function parse_jwks(body)
    local document = body and json.object(body) -- decodes a JSON object
    local list = document and keys.parse_published(document.keys)
    if list and #list > 0 then
        return list
    end
    return nil
end

--- @tparam table deps
--   ngx: the nginx API
--   dict: a shared dict
--   now(): returns monotonic seconds
--   call(upstream, request): sends an HTTP request
--   later(seconds, f, ...): runs f in a timer
--   prepare(endpoint, r, request): returns the arguments for call, or nil and an error
-- @treturn table the functions current(provider, r) and renewed(provider, r), where r is the client's request
function _M.new(deps)
    local ngx, dict, now = deps.ngx, deps.dict, deps.now

    -- The timer callback. `exiting` is true if the worker is shutting down.
    local function fetch(exiting, provider, upstream, request)
        local response, err
        if not exiting then
            response, err = deps.call(upstream, request)
        end
        if response and response.status == 200 and parse_jwks(response.body) then
            dict:set("keys " .. provider.keysID, response.body)
            dict:set("keys at " .. provider.keysID, now())
        elseif not exiting then
            if not err then
                err = response.status == 200 and "none is usable" or "status " .. response.status
            end
            ngx.log(ngx.WARN, "the keys of ", provider.issuer, " were not fetched: ", err)
        end
        dict:delete("keys running " .. provider.keysID)
    end

    --- Start a fetch, unless some worker has started one recently. It runs in a timer, so it continues if the client's request ends.
    local function start_fetch(provider, r)
        local running_key = "keys running " .. provider.keysID
        local upstream, request = deps.prepare(provider.jwks, r, REQUEST)
        -- dict:add fails if the entry exists, so only one worker starts a fetch in each interval.
        local may_fetch = upstream and dict:add("keys asked " .. provider.keysID, true, MIN_FETCH_INTERVAL)
        if may_fetch then
            dict:set(running_key, true, TIMEOUT)
            local timer_started = deps.later(0, fetch, provider, upstream, request)
            if not timer_started then
                dict:delete(running_key)
            end
        end
    end

    -- Update this worker's keys (provider.usable) if the shared dict has the result of a newer fetch.
    local function load_shared_keys(provider)
        local fetched_at = dict:get("keys at " .. provider.keysID)
        if not fetched_at or fetched_at == provider.fetched then
            return
        end
        local list = parse_jwks(dict:get("keys " .. provider.keysID))
        if list then
            provider.usable = list
            provider.fetched = fetched_at
        end
    end

    local self = {}

    --- Return the newest keys that this host knows, without waiting. A dry run by `headgate explain` (r.explaining) fetches nothing.
    function self.current(provider, r)
        if provider.jwks then
            load_shared_keys(provider)
            provider.first_used = provider.first_used or now()
            local age = now() - (provider.fetched or provider.first_used)
            if age > MAX_AGE and not r.explaining then
                start_fetch(provider, r)
            end
        end
        return provider.usable
    end

    --- Refetch the keys, unless that was tried recently, wait for any running fetch, and return the keys.
    -- This is called when no known key verifies a token, because the provider may have rotated its keys.
    function self.renewed(provider, r)
        if provider.jwks and not r.explaining then
            start_fetch(provider, r)
            local running_key = "keys running " .. provider.keysID
            local deadline = now() + TIMEOUT
            -- Sleep before the first check: another worker may have started the fetch but not yet set running_key.
            repeat
                ngx.sleep(POLL_INTERVAL)
            until not dict:get(running_key) or now() >= deadline
            r:refresh() -- pick up any configuration that was pushed during the wait
            load_shared_keys(provider)
        end
        return provider.usable
    end

    return self
end

return _M
