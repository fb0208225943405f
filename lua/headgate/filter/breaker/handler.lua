--- The circuit breaker (breaker.Filter in Go). If too many requests to a backend fail, the circuit opens, and the backend gets no more
-- requests. After a pause, one trial request is let through; if it succeeds, the circuit closes.
--
-- Each hook gets `conf`, the breaker settings of one policy, and the request object `r`. `build` prepares conf, `choose` runs before a
-- request is sent, `header` when the response begins, and `log` at the end. All workers share the state in conf.store.
-- The filter keeps this state in the request:
--   breaker          the circuit of the request's backend
--   breaker_trial    true if this is the trial request
--   breaker_wait     the seconds for Retry-After, if the request was rejected
--   breaker_counted  true once the request's result has been recorded
local ceil, floor, match, max = math.ceil, math.floor, string.match, math.max

local _M = {}

-- An upstream ID that does not exist. With it, a rejected request continues as if its backend had no endpoints, so the default backend
-- or an error page can still respond.
local NO_UPSTREAM = "breaker is open"
local CLIENT_CLOSED, SERVER_ERROR, UNAVAILABLE = 499, 500, 503
-- The sliding window consists of BUCKETS complete time buckets, plus the current bucket.
-- Each bucket packs two counters into one number, so that one atomic increment updates both:
-- requests + failures * FAILURE_UNIT. For example, 10 requests of which 3 have failed are stored as 10 + 3 * FAILURE_UNIT.
local BUCKETS = 5
local FAILURE_UNIT = 2 ^ 27
-- An open breaker that gets no request for this long is forgotten.
local IDLE_SECONDS = 86400

-- Return the ID of the request's upstream. r.backend is set if one was chosen for this request; otherwise the route names it.
local function backend_of(r)
    local id = r.backend or r.route.backend
    if id then
        return id
    end
    return r.route.backends and r.route.backends[1]
end

function _M.new(pdk)
    local ngx = ngx
    local hooks = {}

    --- Return the store keys and metrics of a backend's circuit. The store's entry under `open_key` holds the time at which the circuit
    -- opened, and the entry under `trial_key` is the lock for the trial request.
    local function circuit_of(conf, id)
        local circuit = conf.circuits[id]
        if not circuit then
            local key = ngx.md5_bin(conf.policy .. " " .. id)
            circuit = {
                id = id, key = key, open_key = key .. "open", trial_key = key .. "trial",
                count_opening = pdk.counter("breaker_opened_total", conf.policy, id),
                count_refusal = pdk.counter("breaker_refusals_total", conf.policy, id),
            }
            conf.circuits[id] = circuit
        end
        return circuit
    end

    -- Sum up the window that ends with the given bucket, and report whether the failures reach conf.percent.
    local function too_many_failed(conf, circuit, bucket)
        local requests, failures = 0, 0
        for n = bucket - BUCKETS, bucket do
            local packed = conf.store:get(circuit.key .. n) or 0
            requests = requests + packed % FAILURE_UNIT
            failures = failures + floor(packed / FAILURE_UNIT)
        end
        return requests >= conf.minRequests and failures * 100 >= requests * conf.percent
    end

    local function count_request(conf, circuit, failed)
        local bucket = floor(pdk.now() / conf.bucket_seconds)
        local increment = failed and FAILURE_UNIT + 1 or 1
        -- A new bucket starts at 0, and expires after it has left the window.
        local ttl = conf.bucket_seconds * (BUCKETS + 2)
        conf.store:incr(circuit.key .. bucket, increment, 0, ttl)
        if not failed or not too_many_failed(conf, circuit, bucket) then
            return
        end
        -- Open the circuit. `add` fails if it is already open, so only one worker reports the change.
        local opened = conf.store:add(circuit.open_key, pdk.now(), IDLE_SECONDS)
        if opened then
            circuit.count_opening()
            ngx.log(ngx.WARN, "the breaker of policy ", conf.policy, " opens for ", circuit.id)
        end
    end

    -- A failed trial starts another pause. A successful trial clears the counters and closes the circuit.
    local function apply_trial_result(conf, circuit, failed)
        if failed then
            conf.store:set(circuit.open_key, pdk.now(), IDLE_SECONDS)
            return
        end
        local bucket = floor(pdk.now() / conf.bucket_seconds)
        for n = bucket - BUCKETS, bucket do
            conf.store:delete(circuit.key .. n)
        end
        conf.store:delete(circuit.open_key)
        ngx.log(ngx.NOTICE, "the breaker of policy ", conf.policy, " closes for ", circuit.id)
    end

    local function end_trial(conf, r)
        if r.breaker_trial then
            r.breaker_trial = nil
            conf.store:delete(r.breaker.trial_key)
        end
    end

    function hooks.build(conf)
        conf.store = pdk.store("breakers", conf.policy)
        conf.circuits = {}
        conf.pause = conf.pauseMs / 1000
        conf.bucket_seconds = conf.windowMs / 1000 / BUCKETS
    end

    -- Runs before the request is sent. While the circuit is open, reject every request but the trial.
    function hooks.choose(conf, r)
        local id = backend_of(r)
        local circuit = id and circuit_of(conf, id)
        local opened_at = circuit and conf.store:get(circuit.open_key)
        local pause_ends = opened_at and opened_at + conf.pause -- not stored, so a changed pause applies at once
        if r.explaining then -- a dry run by `headgate explain`
            r:note("policy " .. conf.policy .. ": the breaker is " .. (pause_ends and "open" or "closed"))
            if pause_ends and pause_ends > pdk.now() then
                r.backend = NO_UPSTREAM
            end
            r.no_backend_reason = r.backend == NO_UPSTREAM and "breaker-open" or nil
            return
        end
        r.breaker = circuit
        if not pause_ends then -- the circuit is closed
            return
        end
        -- After the pause, the request that gets the lock becomes the trial.
        -- The lock expires after one pause, so a new trial can start if this request hangs or its worker dies.
        local pause_is_over = pause_ends <= pdk.now()
        r.breaker_trial = pause_is_over and conf.store:add(circuit.trial_key, true, conf.pause)
        if not r.breaker_trial then
            circuit.count_refusal()
            r.breaker_wait = max(1, ceil(pause_ends - pdk.now()))
            -- On a route with a response cache, keep the real backend. lack_backend lets the request have a cached response, or else 503.
            if r.cache then
                return r:lack_backend("breaker-open", r.breaker_wait)
            end
            r.backend = NO_UPSTREAM
            r.no_backend_reason = "breaker-open"
        end
    end

    -- Report whether the request went to this circuit's backend. It did not if the gateway responded itself, if it could only be
    -- served from the cache, or if it was given another backend later.
    local function reached_backend(r)
        return r.breaker and r.forwarded and not r.cache_only and r.breaker.id == backend_of(r)
    end

    local function record_result(conf, r, failed)
        r.breaker_counted = true
        if r.breaker_trial then
            apply_trial_result(conf, r.breaker, failed)
        else
            count_request(conf, r.breaker, failed)
        end
    end

    -- Record the result as soon as the response headers arrive, because a download or a WebSocket may last for hours.
    function hooks.header(conf, r)
        if r.breaker_wait and ngx.status == UNAVAILABLE then
            ngx.header["Retry-After"] = r.breaker_wait
        end
        -- After retries, $upstream_status is a list such as "502, 200". Only the last attempt counts.
        local last_status = reached_backend(r)
            and tonumber(match(pdk.get("upstream_status") or "", "%d+$"))
        if last_status then
            -- r.status holds the original status if an error page, perhaps of another upstream, is sent instead. real_status
            -- translates the 502 that nginx reports whenever the load balancer gives up.
            local failed = r:real_status(r.status or last_status) >= SERVER_ERROR
            record_result(conf, r, failed)
        end
        end_trial(conf, r)
    end

    -- A client that gives up counts as a failure only if a probe has found the endpoint hung.
    -- Otherwise any client could open the breaker by aborting its requests.
    function hooks.log(conf, r)
        local client_gave_up = not r.breaker_counted and ngx.status == CLIENT_CLOSED
        if client_gave_up and reached_backend(r) and pdk.builtin.hang_detector:is_hung(r.breaker.id, pdk.get) then
            record_result(conf, r, true) -- a failure
        end
        end_trial(conf, r)
    end

    return hooks
end

return _M
