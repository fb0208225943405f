--- Stops sending requests to a backend of which too many fail (breaker.Filter). After a pause, one
-- trial request decides whether the others may follow. All workers share the state.
local ceil, floor, match, max = math.ceil, math.floor, string.match, math.max

local _M = {}

-- The request goes on as if the backend had no endpoints, so default-backend and error pages can
-- still answer.
local NO_UPSTREAM = "breaker is open"
local CLIENT_CLOSED, SERVER_ERROR, UNAVAILABLE = 499, 500, 503
-- The window moves in this many steps. One number holds the requests of a step, and its failures
-- times FAILURE.
local STEPS, FAILURE = 5, 2 ^ 27
-- An open breaker that gets no request for this long is forgotten.
local IDLE_SECONDS = 86400

local function backend_of(r)
    return r.backend or r.route.backend or r.route.backends and r.route.backends[1]
end

function _M.new(pdk)
    local ngx = ngx
    local hooks = {}

    --- What is constant for one backend.
    local function circuit_of(conf, id)
        local circuit = conf.circuits[id]
        if not circuit then
            local key = ngx.md5_bin(conf.policy .. " " .. id)
            circuit = {
                id = id, key = key, open = key .. "open", trial = key .. "trial",
                opened = pdk.counter("breaker_opened_total", conf.policy, id),
                refused = pdk.counter("breaker_refusals_total", conf.policy, id),
            }
            conf.circuits[id] = circuit
        end
        return circuit
    end

    local function too_many_failed(conf, circuit, step)
        local requests, failures = 0, 0
        for n = step - STEPS, step do
            local both = conf.store:get(circuit.key .. n) or 0
            requests, failures = requests + both % FAILURE, failures + floor(both / FAILURE)
        end
        return requests >= conf.minRequests and failures * 100 >= requests * conf.percent
    end

    local function count(conf, circuit, failed)
        local step = floor(pdk.now() / conf.step)
        conf.store:incr(circuit.key .. step, failed and FAILURE + 1 or 1, 0,
            conf.step * (STEPS + 2))
        if failed and too_many_failed(conf, circuit, step)
            and conf.store:add(circuit.open, pdk.now(), IDLE_SECONDS) then
            circuit.opened()
            ngx.log(ngx.WARN, "the breaker of policy ", conf.policy, " opens for ", circuit.id)
        end
    end

    local function decide(conf, circuit, failed)
        if failed then
            conf.store:set(circuit.open, pdk.now(), IDLE_SECONDS)
            return
        end
        local step = floor(pdk.now() / conf.step)
        for n = step - STEPS, step do
            conf.store:delete(circuit.key .. n)
        end
        conf.store:delete(circuit.open)
        ngx.log(ngx.NOTICE, "the breaker of policy ", conf.policy, " closes for ", circuit.id)
    end

    local function end_trial(conf, r)
        if r.breaker_trial then
            r.breaker_trial = nil
            conf.store:delete(r.breaker.trial)
        end
    end

    function hooks.build(conf)
        conf.store = pdk.store("breakers", conf.policy)
        conf.circuits, conf.pause = {}, conf.pauseMs / 1000
        conf.step = conf.windowMs / 1000 / STEPS
    end

    function hooks.choose(conf, r)
        local id = backend_of(r)
        local circuit = id and circuit_of(conf, id)
        local opened = circuit and conf.store:get(circuit.open)
        local ends = opened and opened + conf.pause -- so an edit of the pause holds at once
        if r.explaining then
            r:note("policy " .. conf.policy .. ": the breaker is " .. (ends and "open" or "closed"))
            r.backend = ends and ends > pdk.now() and NO_UPSTREAM or r.backend
            r.no_backend_reason = r.backend == NO_UPSTREAM and "breaker-open" or nil
            return
        end
        r.breaker = circuit
        if not ends then
            return
        end
        -- A trial that hangs, or whose worker has died, is followed by another after a pause.
        r.breaker_trial = ends <= pdk.now() and conf.store:add(circuit.trial, true, conf.pause)
        if not r.breaker_trial then
            circuit.refused()
            r.breaker_wait = max(1, ceil(ends - pdk.now()))
            if r.cache then -- its entries belong to the real backend
                return r:lack_backend("breaker-open", r.breaker_wait)
            end
            r.backend = NO_UPSTREAM
            r.no_backend_reason = "breaker-open"
        end
    end

    local function reached_backend(r)
        return r.breaker and r.forwarded and not r.cache_only and r.breaker.id == backend_of(r)
    end

    local function record(conf, r, failed)
        r.breaker_counted = true
        if r.breaker_trial then
            decide(conf, r.breaker, failed)
        else
            count(conf, r.breaker, failed)
        end
    end

    -- Not at the end of the request: a download or a WebSocket may last for hours.
    function hooks.header(conf, r)
        if r.breaker_wait and ngx.status == UNAVAILABLE then
            ngx.header["Retry-After"] = r.breaker_wait
        end
        local last = reached_backend(r)
            and tonumber(match(pdk.get("upstream_status") or "", "%d+$"))
        if last then
            -- r.status is set if an error page, perhaps of another upstream, is sent instead.
            record(conf, r, r:real_status(r.status or last) >= SERVER_ERROR)
        end
        end_trial(conf, r)
    end

    -- A client that gives up counts as a failure only if a probe has found the endpoint hung.
    -- Otherwise any client could open the breaker by aborting its requests.
    function hooks.log(conf, r)
        if not r.breaker_counted and ngx.status == CLIENT_CLOSED and reached_backend(r)
            and pdk.builtin.hang_detector:is_hung(r.breaker.id, pdk.get) then
            record(conf, r, true)
        end
        end_trial(conf, r)
    end

    return hooks
end

return _M
