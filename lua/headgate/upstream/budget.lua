--- The retry budget of an upstream. It limits retries to a share of the requests, plus a minimum
-- per second, so that they cannot multiply an overload. With the default of 20 %, each request
-- earns a credit of 0.2, and each retry costs 1.
--
-- All workers use one account in shared memory. They update it without a lock, so an update is
-- lost now and then; the error does not add up, because the credit is capped every second. While
-- nothing is retried the account is inactive, and each worker only counts its own requests.
--
-- nginx must know before a try whether another may follow, because it discards the failed response
-- before it asks for the next peer. So a retry is promised first, and paid for when it is made.
-- While more requests fail than the budget covers, a promise reserves its expected cost. Otherwise,
-- thousands of requests that wait for a timeout would all be promised the same few retries.
-- For example, if half of the recent promises led to a retry, each new promise reserves a credit of 0.5.
--
-- The balancer calls began() for a new request, spend() when it retries, and promise() to learn whether a further retry may follow.
local ffi = require "ffi"
local tally = require "headgate.shared.tally"

local floor, max, min = math.floor, math.max, math.min

local _M = {}
local mt = { __index = _M }

-- The account must fit into the 128 bytes of shared memory that shared/counters.lua provides as a "record". Workers of different
-- releases share it during an upgrade, so add new fields at the end.
local ACCOUNT = ffi.typeof([[struct {
    double second;        /* the current second of the monotonic clock */
    double requests;      /* the requests in that second */
    double credit;        /* the credit that is available */
    double reserved;      /* the credit that is set aside for promises */
    double promised;      /* recent promises; halved each second */
    double used;          /* recent retries; halved each second */
    double min_reserved;  /* how much of this second's minimum is set aside for promises */
    double min_used;      /* how much of this second's minimum is spent */
    bool active;          /* there have been retries recently */
}]])
local ACCOUNT_POINTER = ffi.typeof("$ *", ACCOUNT)

-- These must match the defaults of RetryBudget in gateway/model.
local DEFAULT_PERCENT, DEFAULT_MIN = 20, 3
-- The account becomes inactive when its count of recent retries has decayed below this value.
local NEGLIGIBLE = 0.01
-- The failure rate is estimated from at least this many requests, so that one failure is not 100 %.
local MIN_SAMPLE = 10

--- Shared state is normally keyed by upstream and peer address, as in "shop/web/80|10.0.0.1:8080". The budget belongs to no peer,
-- so this name takes the place of the address: "shop/web/80|retries".
_M.NAME = "retries"

--- Create the budget of an upstream.
-- @tparam table deps
--   dict  a shared dict
--   now   function() returns monotonic seconds
-- @tparam string id the upstream's ID
-- @tparam number requests how many requests this worker has sent to the upstream so far
-- @tparam number since when the worker began to count them
function _M.new(deps, id, requests, since)
    local self = setmetatable({
        deps = deps, id = id, account = ACCOUNT(),
        -- The requests that this worker has counted but not yet added to the account, and when it began to count them.
        unreported = requests, unreported_since = since,
    }, mt)
    self:configure(nil) -- the defaults
    return self
end

--- Keep the account in a shared record. Until then, this worker has an account of its own.
function _M:share(record)
    self.account = ffi.cast(ACCOUNT_POINTER, record)
end

--- Apply the settings that the daemon has pushed.
-- @tparam table|nil pushed for example { percent = 20, min = 3 } or { unlimited = true }
function _M:configure(pushed)
    pushed = pushed or {}
    self.unlimited = pushed.unlimited == true
    self.rate = (pushed.percent or DEFAULT_PERCENT) / 100 -- the credit that one request earns
    self.minimum = pushed.min or DEFAULT_MIN -- retries per second that are allowed without credit
end

-- Start a new second: let the recent counts decay, cap the credit, and reset the per-second counts.
local function begin_second(self, second)
    local account = self.account
    -- Halve the counts once for each second that has passed. The limit of 64 keeps the power finite.
    local decay = 2 ^ min(second - account.second, 64)
    account.second = second
    account.promised = account.promised / decay
    account.used = account.used / decay
    -- Retries have stopped. Release the reservations, and let the workers count on their own again.
    if account.used < NEGLIGIBLE then
        account.credit = account.credit + account.reserved
        account.reserved = 0
        account.active = false
    end
    -- Saved credit is capped at what one second of requests earns.
    local earned = account.active and self.rate * account.requests or 0
    account.credit = min(account.credit, max(1, earned))
    account.requests = 0
    account.min_reserved = 0
    account.min_used = 0
end

local function earn(self, requests)
    local account = self.account
    account.requests = account.requests + requests
    account.credit = account.credit + self.rate * requests
end

--- Move the account to the current second, and add one second's worth of the requests that this
-- worker has counted while the account was inactive.
local function update(self)
    local account = self.account
    local now = self.deps.now()
    if floor(now) > account.second then
        begin_second(self, floor(now))
    end
    if self.unreported > 0 then
        local per_second = self.unreported / max(1, now - self.unreported_since)
        earn(self, per_second)
        -- Each of these requests was promised a retry, because an inactive account refuses none.
        account.promised = account.promised + per_second
        self.unreported = 0
    end
    self.unreported_since = now
end

--- Count a request.
-- @treturn boolean whether the request is promised one retry
function _M:began()
    if self.unlimited or not self.account.active then
        self.unreported = self.unreported + 1
        return true
    end
    update(self)
    earn(self, 1)
    return self:promise()
end

--- Decide whether a request may be retried if its next try fails.
-- @treturn boolean
function _M:promise()
    local account = self.account
    if self.unlimited or not account.active then
        return true
    end
    -- The expected cost of a promise is the probability that it is used. It is reserved only if failures outrun the earned credit.
    local failure_rate = min(1, account.used / max(MIN_SAMPLE, account.promised))
    local cost = failure_rate > self.rate and failure_rate or 0
    -- Cover the promise from the credit if possible, and otherwise from the per-second minimum.
    if account.credit >= 1 then
        account.credit = account.credit - cost
        account.reserved = account.reserved + cost
    elseif max(account.min_used, account.min_reserved) < self.minimum then
        account.min_reserved = account.min_reserved + cost
    else
        return false
    end
    account.promised = account.promised + 1
    return true
end

--- Pay for a retry from the per-second minimum. The minimum is small, so it is counted exactly, in the shared dict.
-- If the dict is full, the account's approximate count is used.
local function spend_minimum(self)
    local account = self.account
    local key = "retry/" .. self.id .. "/" .. account.second
    local ttl_seconds = 2
    -- tally() increments the key. It returns nil if the dict is full.
    local used = tally(self.deps.dict, key, ttl_seconds) or account.min_used + 1
    account.min_used = used
    return used <= self.minimum
end

--- Pay for a retry.
-- @treturn boolean false if the budget does not allow the retry
function _M:spend()
    if self.unlimited then
        return true
    end
    local account = self.account
    update(self)
    account.used = account.used + 1
    account.active = true
    if account.reserved + account.credit < 1 then
        return spend_minimum(self)
    end
    -- Pay from the reserved credit first, and take the remainder from the free credit.
    local from_reserve = min(1, account.reserved)
    account.reserved = account.reserved - from_reserve
    account.credit = account.credit - (1 - from_reserve)
    return true
end

return _M
