--- Load shedding: decides which requests a nearly full worker refuses, so that one Service cannot
-- take the connections that the others need. docs/operations/overload.md describes the behaviour.
--
-- Each Service has a numbered "account", to which the connections of its requests are assigned. While less than 75 % of the
-- worker's connections are busy, every request is admitted. Above that, the decision is based on a "census": a scan of all
-- connections (connection_table.lua). It has these fields:
--   accounts      the usage of each account: its `total` connections, those `waiting` for a response, and `clients`, the count per IP
--   excess        the slow connections of clients that have too many
--   incomplete    the other client connections without an admitted request
--   pooled        the idle connections to backends
--   idle_streams  the number of connection slots that idle HTTP/3 clients take
local max, min = math.max, math.min

local _M = {}

--- The Retry-After of a refused request, in seconds.
_M.RETRY_AFTER = 5

-- Shares of the worker's connections. Requests that wait for a response are limited first, so that
-- a hung Service is stopped before a healthy one with many WebSockets notices anything.
local LIMIT_WAITING_FROM = 0.75
local LIMIT_TOTAL_FROM = 0.80
local CEILING = 0.90 -- from here on, only Services without any connection are admitted
local REFUSE_ALL_FROM = 0.96 -- the rest is for the control socket, timers and the 503s themselves

local CONNECTIONS_PER_REQUEST = 2 -- one to the client and one to the backend
local CENSUS_SECONDS = 1
local MIN_CENSUS_SECONDS = 0.05
local MIN_FREE_CONNECTIONS = 4
local NO_USAGE = { total = 0, waiting = 0 }

--- Find the client IP that holds more than half of an account's connections. Trusted proxies do not count.
local function dominant_client(usage, is_trusted)
    for ip, count in pairs(usage.clients) do
        if count > usage.total / 2 and not is_trusted(ip) then
            return ip
        end
    end
    return nil
end

--- Return a function(namespace) that gives the reference usage from which a Service's allowance is calculated.
-- Services of the largest namespace are compared with the largest single Service. All other Services are compared with the
-- total of the largest namespace. So a namespace gains nothing by spreading its load over many Services.
-- @tparam string measure "waiting" or "total"
local function new_reference_usage(census, accounts, measure)
    local largest_service = 0
    local namespaces = {}
    for account_id, usage in pairs(census.accounts) do
        local namespace = accounts[account_id].namespace
        namespaces[namespace] = (namespaces[namespace] or 0) + usage[measure]
        largest_service = max(largest_service, usage[measure])
    end
    local largest_namespace
    for namespace, used in pairs(namespaces) do
        if not largest_namespace or used > namespaces[largest_namespace] then
            largest_namespace = namespace
        end
    end
    return function(namespace)
        if largest_namespace and namespace ~= largest_namespace then
            return namespaces[largest_namespace]
        end
        return largest_service
    end
end

--- Create the load shedder of a worker.
-- @tparam table deps
--   now            function() returns monotonic seconds
--   client_ip      function() returns the client IP of the current request
--   count_refusal  function(service) counts a refused request
-- @treturn table the functions below. Every request is admitted until start() is called.
function _M.new(deps)
    local self = {}
    -- Set by start(): the worker's connection table, its size, and the number of busy connections from which requests may be refused.
    local connections, limit, pressure_from
    local accounts = {} -- by number: service ("shop/web") and namespace
    local census

    --- Return the cached census. Take a new one if it is too old, or if the number of busy connections has changed
    -- by more than 1/32 of the limit.
    local function recent_census(max_age_seconds)
        local busy = connections.busy()
        if census and deps.now() - census.time < max_age_seconds
            and math.abs(busy - census.busy) <= limit / 32 then
            return census
        end
        census = connections.census()
        census.time = deps.now()
        census.busy = busy
        -- These connections can be closed to make room, so they do not count as load.
        census.reclaimable = #census.excess + #census.incomplete + #census.pooled
            + census.idle_streams
        census.largest_waiting = new_reference_usage(census, accounts, "waiting")
        census.largest_total = new_reference_usage(census, accounts, "total")
        -- The connections of requests that are admitted after the census, in all and by account.
        census.added = 0
        census.added_to = {}
        for account_id, usage in pairs(census.accounts) do
            usage.service = accounts[account_id].service
            usage.dominant_client = dominant_client(usage, connections.is_trusted)
        end
        return census
    end
    self.census = recent_census

    --- Return how many connections one Service may hold. There is no limit until the load reaches `threshold` (a share, such as 0.75).
    -- At the threshold, the allowance equals the usage of the largest user, so only that user is refused.
    -- It then falls quadratically, to a single connection at CEILING. For example, with a limit of 1000 and a largest user of 400,
    -- the allowance for waiting requests is 400 at a load of 750, 100 at 825, and 1 at 900.
    local function allowance(load, threshold, largest)
        if load < threshold * limit then
            return math.huge
        end
        local reserve = CEILING * limit - threshold * limit
        local share_left = max(0, CEILING * limit - load) / reserve
        return max(1, max(largest, reserve) * share_left ^ 2)
    end

    --- Report whether the account is below its allowances. `added` and `added_to_account` are the connections that are assumed
    -- to have been opened since the census, in the whole worker and in this account.
    local function fits(account_id, added, added_to_account)
        local usage = census.accounts[account_id] or NO_USAGE
        local namespace = accounts[account_id].namespace
        -- Assume that each added connection has replaced a reclaimable connection.
        local load = connections.busy() - max(0, census.reclaimable - added)
        local adjustment = added_to_account
        -- One client must not lock all others out of a Service. So its connections do not count against the other clients.
        if usage.dominant_client and usage.dominant_client ~= deps.client_ip() then
            adjustment = adjustment - usage.clients[usage.dominant_client]
        end
        local max_waiting = allowance(load, LIMIT_WAITING_FROM, census.largest_waiting(namespace))
        local max_total = allowance(load, LIMIT_TOTAL_FROM, census.largest_total(namespace))
        return usage.waiting + adjustment < max_waiting and usage.total + adjustment < max_total
    end

    --- Decide whether to admit a request. A census is expensive, so first use the cached one, and assume that all requests admitted
    -- since then are still open. Count again only if that estimate would refuse the request.
    local function has_room_for(account_id)
        if connections.busy() >= min(REFUSE_ALL_FROM * limit, limit - MIN_FREE_CONNECTIONS) then
            return false
        end
        recent_census(CENSUS_SECONDS)
        if fits(account_id, census.added, census.added_to[account_id] or 0) then
            return true
        elseif not fits(account_id, 0, 0) then -- as if all those requests had ended
            -- The account was already over its allowance at the census. Refuse a large user at once. A small user (up to 1/16 of the
            -- limit) may only have had a short peak, so count again.
            if (census.accounts[account_id] or NO_USAGE).total > limit / 16 then
                return false
            end
            recent_census(MIN_CENSUS_SECONDS)
        else
            -- The request only fits if the requests that were admitted since the census have ended, so count again.
            -- If there were many (over 1/256 of the limit), do not accept a cached census of any age.
            local many_were_admitted = census.added > limit / 256
            recent_census(many_were_admitted and 0 or MIN_CENSUS_SECONDS)
        end
        return fits(account_id, census.added, census.added_to[account_id] or 0)
    end

    local function admit_under_pressure(account_id)
        connections.unassign() -- the current request must not count against itself
        connections.make_room() -- schedules the closing of idle and slow connections
        if not has_room_for(account_id) then
            self.refused_at = deps.now()
            deps.count_refusal(accounts[account_id].service)
            return false
        end
        census.added = census.added + CONNECTIONS_PER_REQUEST
        census.added_to[account_id] = (census.added_to[account_id] or 0) + CONNECTIONS_PER_REQUEST
        connections.assign(account_id)
        return true
    end

    --- Make a function(upstream ID) that admits the current request or returns false. Each such
    -- function has its own account for each Service.
    local function new_gate()
        local by_upstream = {}
        local by_service = {}

        local function open_account(id)
            -- An upstream ID such as "shop/web/80" belongs to the Service "shop/web" in the namespace "shop".
            local service = id:match("^[^/]*/[^/]*") or id
            if not by_service[service] then
                table.insert(accounts, { service = service, namespace = id:match("^[^/]*") })
                by_service[service] = #accounts
            end
            by_upstream[id] = by_service[service]
            return by_upstream[id]
        end

        return function(id)
            if not connections then
                return true
            end
            local account_id = by_upstream[id] or open_account(id)
            if connections.busy() >= pressure_from then
                return admit_under_pressure(account_id)
            end
            connections.assign(account_id)
            return true
        end
    end

    -- Filters can wait too, for example for a hung authentication server. They have separate
    -- accounts, so that a cache can still respond while its backend hangs.
    self.admit_to_filters = new_gate()
    self.admit_to_backend = new_gate()

    --- @tparam table worker_connections see ffi/worker_connections.lua
    function self.start(worker_connections)
        connections = worker_connections
        limit = connections.limit
        pressure_from = LIMIT_WAITING_FROM * limit
    end

    return self
end

return _M
