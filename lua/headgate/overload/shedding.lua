--- Load shedding: decides which requests a nearly full worker refuses, so that one Service cannot
-- take the connections that the others need. docs/operations/overload.md describes the behaviour.
--
-- Below 75 % of the worker's connections, a request is only assigned to the account of its
-- Service. Above that, the decision rests on a census of all connections (connection_table.lua).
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

local CONNECTIONS_PER_REQUEST = 2
local CENSUS_SECONDS = 1
local MIN_CENSUS_SECONDS = 0.05
local UNUSED = { total = 0, waiting = 0 }

--- Find the client IP that holds more than half of an account's connections.
local function dominant_client(usage, is_trusted)
    for ip, count in pairs(usage.clients) do
        if count > usage.total / 2 and not is_trusted(ip) then
            return ip
        end
    end
    return nil
end

--- Make a function(namespace) that returns the usage to compare a Service of that namespace with:
-- that of the largest Service, or of the largest other namespace. So a namespace gains nothing
-- by spreading its load over many Services.
-- @tparam string measure "waiting" or "total"
local function largest_user(census, accounts, measure)
    local largest_service = 0
    local namespaces = {}
    for number, usage in pairs(census.accounts) do
        local namespace = accounts[number].namespace
        namespaces[namespace] = (namespaces[namespace] or 0) + usage[measure]
        largest_service = max(largest_service, usage[measure])
    end
    local top
    for namespace, used in pairs(namespaces) do
        if not top or used > namespaces[top] then
            top = namespace
        end
    end
    return function(namespace)
        return top and namespace ~= top and namespaces[top] or largest_service
    end
end

--- @tparam table o now: function() monotonic seconds; client_ip: function() of the current request;
--   count_refusal: function(service)
-- @treturn table the functions below. Every request is admitted until start() is called.
function _M.new(o)
    local self = {}
    local connections, limit, pressure_from
    local accounts = {} -- by number: service ("shop/web") and namespace
    local census

    --- Return a census that is at most some seconds old, and newer than any large change.
    local function recent_census(seconds)
        local busy = connections.busy()
        if census and o.now() - census.time < seconds
            and math.abs(busy - census.busy) <= limit / 32 then
            return census
        end
        census = connections.census()
        census.time = o.now()
        census.busy = busy
        census.reclaimable = #census.excess + #census.incomplete + #census.pooled
            + census.idle_streams
        census.largest_waiting = largest_user(census, accounts, "waiting")
        census.largest_total = largest_user(census, accounts, "total")
        -- The connections of requests that are admitted after the census, in all and by account.
        census.added = 0
        census.added_to = {}
        for number, usage in pairs(census.accounts) do
            usage.service = accounts[number].service
            usage.dominant_client = dominant_client(usage, connections.is_trusted)
        end
        return census
    end
    self.census = recent_census

    --- How many connections one Service may hold. At the share `from`, that is as many as the
    -- largest user has, so only that one is refused. It falls to nothing at the ceiling.
    local function allowance(load, from, largest)
        if load < from * limit then
            return math.huge
        end
        local reserve = CEILING * limit - from * limit
        local share_left = max(0, CEILING * limit - load) / reserve
        return max(1, max(largest, reserve) * share_left ^ 2)
    end

    --- Does the current request fit, if so many connections were added since the census?
    local function fits(number, added, added_to_account)
        local usage = census.accounts[number] or UNUSED
        local namespace = accounts[number].namespace
        local load = connections.busy() - max(0, census.reclaimable - added)
        local change = added_to_account
        -- One client must not lock all others out of a Service.
        if usage.dominant_client and usage.dominant_client ~= o.client_ip() then
            change = change - usage.clients[usage.dominant_client]
        end
        local may_wait = allowance(load, LIMIT_WAITING_FROM, census.largest_waiting(namespace))
        local may_hold = allowance(load, LIMIT_TOTAL_FROM, census.largest_total(namespace))
        return usage.waiting + change < may_wait and usage.total + change < may_hold
    end

    local function has_room_for(number)
        if connections.busy() >= min(REFUSE_ALL_FROM * limit, limit - 4) then
            return false
        end
        recent_census(CENSUS_SECONDS)
        if fits(number, census.added, census.added_to[number] or 0) then
            return true
        elseif not fits(number, 0, 0) then
            -- A small user may have had a short peak just when the census was taken.
            if (census.accounts[number] or UNUSED).total > limit / 16 then
                return false
            end
            recent_census(MIN_CENSUS_SECONDS)
        else
            -- It depends on whether the requests since the census have ended.
            recent_census(census.added > limit / 256 and 0 or MIN_CENSUS_SECONDS)
        end
        return fits(number, census.added, census.added_to[number] or 0)
    end

    local function admit_under_pressure(number)
        connections.unassign()
        connections.make_room()
        if not has_room_for(number) then
            self.refused_at = o.now()
            o.count_refusal(accounts[number].service)
            return false
        end
        census.added = census.added + CONNECTIONS_PER_REQUEST
        census.added_to[number] = (census.added_to[number] or 0) + CONNECTIONS_PER_REQUEST
        connections.assign(number)
        return true
    end

    --- Make a function(upstream ID) that admits the current request or returns false. Each such
    -- function has its own account for each Service.
    local function new_gate()
        local by_upstream = {}
        local by_service = {}

        local function open_account(id)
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
            local number = by_upstream[id] or open_account(id)
            if connections.busy() >= pressure_from then
                return admit_under_pressure(number)
            end
            connections.assign(number)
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
