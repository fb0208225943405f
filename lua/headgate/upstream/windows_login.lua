--- Keeps a connection that has carried a Windows login away from other clients (docs/design/data-plane.md).
--
-- nginx reuses any idle connection of a pool, so no step of a login may use a shared pool:
--   * The first step of NTLM borrows an empty pool, in which nginx closes a connection after its second request.
--   * The last step arrives on the same client connection. It gets that pool and the same endpoint, and so is the second request.
--   * Every other token, and every step without such a loan, gets a pool without keepalive.
--
-- A pool is lent again only when it is certainly empty: either the last step has used up its connection, or nginx's timeouts have passed.
local keepalive_pools = require "headgate.upstream.keepalive_pools"
local login_token = require "headgate.http.login_token"
local as_span = require("headgate.ffi.span").of

local is_login, match = login_token.is_login, string.match

local _M = {}

-- A namespace may borrow while it holds fewer than this many pools for each free one. So it leaves a quarter of what it finds.
local HELD_PER_FREE_POOL = 3
local MARGIN_SECONDS = 1
local LOG_SECONDS = 60
local LETTER_L = string.byte("l")
-- The multiples of the golden ratio spread evenly between 0 and 1.
local GOLDEN_RATIO = (math.sqrt(5) - 1) / 2

--- @tparam table deps
--   config          has login_pools, login_max_age and login_idle; see init/config.lua
--   ngx, get        the ngx API, and the reader of nginx variables
--   authorization   function() returns a pointer to the request's Authorization header, and its length
--   place           function() identifies the current request; see route/handover.lua
--   defer           runs a function when the request ends; nil if nginx.conf has no log phase
--   used_keepalive  function() reports whether the last try reused a connection, or nil if unknown
--   now, random     monotonic seconds, and math.random
-- @treturn table the functions below, and the flag `used`, which is false until this worker has lent a pool
function _M.new(deps)
    local ngx, get, authorization, now = deps.ngx, deps.get, deps.authorization, deps.now
    local pool_count, max_age_seconds, idle_seconds = deps.config.login_pools, deps.config.login_max_age, deps.config.login_idle
    -- A loan has these fields:
    --   number, client  its pool, and the key of its handshake
    --   namespace       that of the Service, against whose share the pool counts
    --   connection      the number of the client's connection
    --   request         the one request that may use the pool
    --   address, tries  the endpoint of the last try, and the number of tries of the current step
    --   running         how many steps have not ended
    --   empty_at        the time by which nginx has closed every connection in the pool
    local loans, awaiting_last_step = {}, {}
    local next_log_time = 0
    local self = { used = false }

    function self.is_login()
        local found = is_login(authorization())
        return found
    end

    local function current_step()
        local data, length = authorization()
        return is_login(data, length) and login_token.step(data, length, ngx.decode_base64)
    end

    function self.is_first_step()
        return current_step() == login_token.FIRST
    end

    --- Like math.random, but all steps of a login draw the same number, so that a split by weight sends them to the same backend.
    function self.random()
        if self.is_login() then
            return tonumber(get("connection")) * GOLDEN_RATIO % 1
        end
        local number = deps.random() -- the variable avoids a tail call, which LuaJIT cannot compile
        return number
    end

    local function pool_number()
        local pool = get("hg_pool", as_span)
        return pool:byte(1) == LETTER_L and tonumber(match(tostring(pool), "^login(%d+)_"))
    end

    local function give_back(loan)
        loans[loan.number] = nil
        if awaiting_last_step[loan.client] == loan then
            awaiting_last_step[loan.client] = nil
        end
    end

    local function end_step(loan, step)
        loan.running = loan.running - 1
        if loans[loan.number] ~= loan or loan.running > 0 then
            return
        end
        -- An error page changes the pool, and used_keepalive() then describes the connection for that page.
        local has_reused_connection = loan.tries == 1 and pool_number() == loan.number and deps.used_keepalive()
        if step == login_token.LAST and has_reused_connection then
            give_back(loan)
        else
            loan.empty_at = now() + idle_seconds
        end
    end

    local function borrow(client, upstream_id)
        local namespace = match(upstream_id, "^[^/]*")
        local held, free, lowest_free = 0, 0, nil
        for number = 1, pool_count do
            if not loans[number] then
                free, lowest_free = free + 1, lowest_free or number
            elseif loans[number].namespace == namespace then
                held = held + 1
            end
        end
        if held < HELD_PER_FREE_POOL * free then
            local loan = { number = lowest_free, client = client, namespace = namespace, connection = get("connection"), running = 0 }
            loans[lowest_free], awaiting_last_step[client] = loan, loan
            self.used = true
            return loan
        end
        awaiting_last_step[client] = nil
        if now() >= next_log_time then
            next_log_time = now() + LOG_SECONDS
            ngx.log(ngx.WARN, "an NTLM login at ", upstream_id, " will fail, because its namespace holds ", held, " of this worker's ",
                pool_count, " pools for logins, and ", free, " are free; slow responses and abandoned logins keep their pools; ",
                "use Kerberos or TLS passthrough")
        end
    end

    local function begin_step(step, route, upstream_id)
        -- The last step must not get a connection that was verified with the TLS settings of another route.
        local delivery = route.steps and route.steps.delivery
        local client = table.concat({ get("connection"), upstream_id, route.pool or "", delivery and delivery.tls or "" }, " ")
        local loan
        if step == login_token.FIRST then
            loan = borrow(client, upstream_id)
        elseif step == login_token.LAST then
            loan, awaiting_last_step[client] = awaiting_last_step[client], nil
        end
        if loan then
            loan.request, loan.tries, loan.running = deps.place(), 0, loan.running + 1
            loan.empty_at = now() + max_age_seconds + idle_seconds
            if deps.defer then
                deps.defer(function() end_step(loan, step) end)
            end
        end
        return loan
    end

    local function use_private_pool(route, upstream_id)
        local shared_pool, target = match(get("hg_pool"), "^([%w_]*)(.*)$")
        local protocol = keepalive_pools.protocol(shared_pool)
        local step = current_step()
        local may_borrow = route and (protocol == "http" or protocol == "https") -- NTLM does not work over HTTP/2
        local loan = may_borrow and begin_step(step, route, upstream_id)
        ngx.var.hg_pool = (loan and "login" .. loan.number .. "_any" or keepalive_pools.without_keepalive(shared_pool)) .. target
        ngx.var.headgate_login_protocol = protocol -- for probes, because the name of a borrowed pool has no protocol
        -- If the backend closes first, the socket does not stay in TIME_WAIT here. But the first step needs its connection, even if the
        -- route or a concurrency limit asks to close it.
        if get("headgate_upgrade") == "" then
            ngx.var.headgate_connection = loan and step == login_token.FIRST and "" or "close"
        end
    end

    --- Report whether the request is a step of a login whose first step has a connection to the backend waiting.
    function self.continues_handshake()
        if self.used and self.is_login() then
            local connection = get("connection")
            for _, loan in pairs(awaiting_last_step) do
                if loan.connection == connection then
                    return true
                end
            end
        end
        return false
    end

    --- Report whether the request was the last step of NTLM, and its last try did not get the connection of the first step. The backend
    -- has then refused it whatever the password was.
    function self.has_lost_connection()
        return current_step() == login_token.LAST and (not pool_number() or deps.used_keepalive() == false)
    end

    --- If the request is a step of a login, replace the pool in $hg_pool. Call this after the last change to that variable and to the
    -- request's headers.
    -- @tparam table|nil route nil if no further step can follow, as for an error page
    function self.isolate(route, upstream_id)
        if is_login(authorization()) then
            use_private_pool(route, upstream_id)
        end
    end

    --- Call this before each try, once `used` is true.
    -- @treturn table|false|nil the request's loan, in whose field `address` the caller stores the endpoint. It is nil if the request has
    --   borrowed nothing, and false if it has lost its loan, for example during a slow upload. The try must not take place then.
    function self.begin_try()
        local number = pool_number()
        if not number then
            return nil
        end
        local loan = loans[number]
        if not loan or loan.request ~= deps.place() then
            return false
        end
        loan.tries = loan.tries + 1
        loan.empty_at = now() + max_age_seconds + idle_seconds
        return loan
    end

    --- Call this from a timer. After a stall, nginx serves requests before it closes the connections that are overdue, but it runs all
    -- overdue timers together.
    function self.tick()
        for _, loan in pairs(loans) do
            if loan.empty_at + MARGIN_SECONDS <= now() then
                give_back(loan)
            end
        end
    end

    return self
end

return _M
