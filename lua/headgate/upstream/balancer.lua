--- The handler of nginx's balancer phase. It picks a peer (an endpoint) for each try of a request, and decides on retries.
--
-- A retry must be granted in advance: nginx calls the balancer again only if the balancer has called set_more_tries() before the try that
-- fails. So first_try() and retry() each pick a peer, and also decide whether another try may follow. If a granted retry turns out not to
-- be allowed, the balancer "gives up": it ends the request with an error.
--
-- Each upstream has a `runtime` (runtime.lua), which tracks the health and load of its peers. It "blocks" a peer that must get no requests
-- for now, for example one that it has ejected after repeated failures. It also has the retry budget, which limits the retries of all
-- requests together.
--
-- A request's "mark" is the value of $headgate_peer. It passes two facts from the balancer to later phases of the request:
--   * The current peer, such as "10.0.0.1:80". The log phase decrements that peer's count of requests in flight.
--   * A suffix, if the balancer has given up. It says which status the client gets. For example, "t-" stands for a timeout, and so for 504.
local give_up_status = require "headgate.upstream.give_up_status"
local is_idempotent = require("headgate.http.methods").is_idempotent
local route_policy = require "headgate.upstream.route_policy"
local selection = require "headgate.upstream.selection"
local try_history = require "headgate.upstream.try_history"

local acquire_peer = selection.acquire_peer
local DEFAULT_POLICY, DEFAULT_CONNECT_SECONDS = route_policy.DEFAULT, route_policy.DEFAULT_CONNECT_SECONDS
local huge, max, min, tonumber = math.huge, math.max, math.min, tonumber

local _M = {}

-- NGX_BUSY from ngx_core.h. The ngx API has no constant for it.
local BUSY = -3
local BAD_GATEWAY, GATEWAY_TIMEOUT = 502, 504
local CONTENT_TOO_LARGE = 413
local UNAVAILABLE = 503
-- Three kinds of failed tries are free, which means that they do not count against the tries of the route's policy. Each kind has its own
-- limit per request.
--
-- 1. An unsent try failed before it sent any byte, usually because the connection was refused. In a rollout, half of the peers may
--    refuse connections before their removal is pushed. Without a limit, trying 2000 such peers would stall the worker for seconds.
local MAX_FREE_UNSENT_TRIES = 8
-- 2. A dropped try used a keepalive connection that the peer had already closed. A limit is needed, because the request itself may be
--    what makes the peer hang up.
local MAX_DROPPED_TRIES = 32
-- 3. An early timeout is a try that was cut short on purpose while it was connecting. A NodePort may pass a connection to a dead pod.
--    Waiting is then useless, but a new connection may reach another pod. So an upstream with such peers has a "short connect timeout",
--    in upstream.reconnect. If a third of the pods are dead, only 1 of 6500 requests has 8 early timeouts in a row.
local MAX_EARLY_TIMEOUTS = 8
-- ngx.ctx.headgate_dropped counts a request's dropped tries, and how many of those sent no bytes. This is the value before the first drop.
local NO_DROPPED_TRIES = { tries = 0, unsent = 0 }
-- The kinds of failure that ngx.balancer.get_last_failure() reports: an error or timeout, or a response whose status calls for a retry.
local TRY_FAILED, RETRYABLE_RESPONSE = "failed", "next"
-- A metatable for a set of tried addresses. With it, every address counts as tried, unless the set has the value false for it.
local ALL_TRIED = { __index = function() return true end }

local function all_but(address)
    return setmetatable({ [address] = false }, ALL_TRIED)
end

local function short_connect_timeout(upstream, policy)
    local short_timeout = upstream.reconnect
    if not short_timeout or policy.tries <= 1 or policy.full_connect_timeout then
        return false
    end
    local normal_timeout = min(policy.connect or DEFAULT_CONNECT_SECONDS, policy.total or huge)
    return short_timeout < normal_timeout and short_timeout
end

--- nginx calls the returned handler before each try.
-- @tparam table deps
--   ngx               the ngx API
--   api               ngx.balancer
--   get               reads an nginx variable
--   handover          knows which upstream the router has chosen; see route/handover.lua
--   state, upstreams  the pushed state and its upstreams; see shared/state.lua
--   spare             spare.given is true if this build of nginx grants a "spare try": one extra try, which it adds by itself after
--                     each dropped try. With other builds, the balancer must grant that try in advance.
--   used_keepalive    function() reports whether the last try reused a connection, or nil if unknown; see ffi/peer.lua
--   policy_tries      optional; applies the "advanced settings" that only some routes have, in addition to their policy: retries with
--                     back-off, session persistence and backend TLS. See policy/tries.lua.
--   claim             optional; function() returns the upstream's ID for a request that has missed the response cache; see cached.lua
--   logins            optional; lends pools to Windows logins; see windows_login.lua
--   timeout_is_final  optional; function() reports that the current request must not be retried after a read timeout
function _M.new(deps)
    local ngx, get, api = deps.ngx, deps.get, deps.api
    local state, upstreams, routed_upstream = deps.state, deps.upstreams, deps.handover.upstream
    local spare_try, advanced_settings = deps.spare, deps.policy_tries or {}
    local logins = deps.logins or {}
    -- The cache stays small, because policies come only from pushed routes, and most routes share them.
    local policies = { [""] = DEFAULT_POLICY }
    -- The context that the algorithms' pick() reads: `any` allows blocked peers, `tried` is the set of addresses to avoid, `key` is
    -- the text to hash, and `cluster` restricts the choice to one cluster. The session affinity sets those two.
    -- `adapts` allows the algorithm "adaptive" to depart from round robin.
    -- One table serves all requests, because the phase cannot yield. It has all fields from the start, or each request would resize it.
    local ctx = { any = false, tried = false, key = false, cluster = false, adapts = false }
    -- The pool that the current request has borrowed for a Windows login, if any. Like ctx, it serves all requests.
    local loan
    -- Whether the current request counts towards its peer's backlog (backlog.lua).
    local adds_to_backlog

    local function policy_of(runtime)
        if not runtime.policies then -- The router sets this flag when it first sends a request with a policy to this upstream.
            return DEFAULT_POLICY
        end
        local text = get("headgate_policy") or ""
        local policy = policies[text]
        if not policy then
            policy = route_policy.parse_with_body_limit(text)
            policies[text] = policy
        end
        return policy
    end

    -- `mark` is the request's current mark; if it is nil, it is read from $headgate_peer.
    --
    -- If the upstream counts its requests in flight (counts_per_peer), acquire_peer() has already counted this request. The peer is then
    -- written into the mark, so that retry() or the log phase can decrement the count.
    local function use_peer(runtime, peer, mark)
        local ok, err = api.set_current_peer(peer.address)
        if not ok then
            if runtime.counts_per_peer then
                runtime:leave(peer)
            end
            ngx.log(ngx.ERR, "endpoint ", peer.address, " of ", routed_upstream(), ": ", err)
            return
        end
        if peer.cell_index and adds_to_backlog then
            runtime.registry.backlog.add_request(peer.cell_index)
        end
        if loan then
            loan.address = peer.address
        end
        if runtime.counts_per_peer then
            ngx.var.headgate_peer = runtime:mark(peer, mark or get("headgate_peer") or "")
        end
    end

    --- nginx responds with 502 for the exit code BUSY, and with 500 for any other code. An error_page in nginx.conf then replaces the 502
    -- with the status that the mark's suffix stands for.
    local function give_up(mark, status)
        ngx.var.headgate_peer = mark .. give_up_status.suffix(status)
        return ngx.exit(BUSY)
    end

    local function first_try(upstream)
        local runtime = upstream.runtime
        local policy = policy_of(runtime)
        -- A chunked body has been read by now, so its length is known, and can be checked against the route's exact limit.
        local length = policy.max_body and tonumber(get("content_length"))
        if length and length > policy.max_body then
            ngx.log(ngx.ERR, "client sent too large chunked body: ", length, " bytes")
            return give_up(get("headgate_peer") or "", CONTENT_TOO_LARGE)
        end
        local peer
        if loan and loan.address then -- both steps of a login must reach the same peer
            ctx.tried, ctx.key = all_but(loan.address), nil
            peer = acquire_peer(upstream, ctx)
        end
        if not peer then
            ctx.tried, ctx.key = nil, nil
            peer = acquire_peer(upstream, ctx)
        end
        if not peer then
            -- No peer is available. Normally, returning without a peer is enough: nginx then uses the pool's local fallback server, which
            -- responds with 503. If the route uses TLS to its backend, the client gets a 502 instead.
            --
            -- In an upstream with several clusters, an administrator's test request may select a cluster that has no peers. Give up with an
            -- explicit 503 there.
            if upstream.clusters then
                return give_up(get("headgate_peer") or "", UNAVAILABLE)
            end
            return nil
        end
        local short_timeout = upstream.reconnect and short_connect_timeout(upstream, policy)
        if short_timeout or policy.connect then
            api.set_timeouts(short_timeout or policy.connect, policy.send, policy.read)
        end
        -- Decide whether to grant a second try. A grant has a price: nginx then discards the peer's error response before it calls retry(),
        -- and keeps only its status. So if in doubt, grant none, and let the client get the peer's own response.
        local budget_allows_retry = runtime:began() -- counts the request for the retry budget
        local may_try_other_peer = policy.tries > 1 and upstream.count > 1
        -- A dropped try must be repeated even if the policy allows no other peer. If nginx gives no spare try for that, grant one here, as
        -- a precaution.
        local wants_second_try = may_try_other_peer or not spare_try.given
        -- A try with a short connect timeout may time out although the peer is fine. So it always gets a second try, whatever the budget
        -- says.
        if (budget_allows_retry and wants_second_try) or short_timeout then
            api.set_more_tries(1)
        end
        return use_peer(runtime, peer)
    end

    --- Report whether the last try failed on a reused keepalive connection before any byte of the response arrived.
    -- The peer had then closed or forgotten that connection, which says nothing about the peer's health.
    local function was_dropped(failure, status)
        local earlier_drops = (ngx.ctx.headgate_dropped or NO_DROPPED_TRIES).tries
        local is_connection_error = failure == TRY_FAILED and status == BAD_GATEWAY
        if not is_connection_error or earlier_drops >= MAX_DROPPED_TRIES then
            return false
        end
        local last_bytes_received = (get("upstream_bytes_received") or ""):match("(%d+)%D*$")
        if last_bytes_received ~= "0" then
            return false
        end
        local was_reused = deps.used_keepalive()
        if was_reused ~= nil then
            return was_reused
        end
        -- This build of nginx does not reveal whether the connection was reused. So guess: if the try had a connection at all, assume that
        -- it was reused. The guess may be wrong, so make it only once per request. Do not make it if nginx gives spare tries, because nginx
        -- then repeats a dropped try by itself.
        if earlier_drops > 0 or spare_try.given then
            return false
        end
        local last_connect_time = (get("upstream_connect_time") or ""):match("([%d.-]+)[%s,:]*$")
        return last_connect_time ~= "-"
    end

    --- A dropped try does not count against the policy's tries or the retry budget.
    local function repeat_dropped(upstream, tried, last_address, mark)
        local runtime = upstream.runtime
        if policy_of(runtime).tries > 1 then
            ctx.tried = tried
        else
            -- A route with one try forbids other peers, so treat every address as tried except the last one.
            ctx.tried = all_but(last_address)
        end
        ctx.key = nil
        local peer = acquire_peer(upstream, ctx)
        if not peer then
            ctx.tried = nil
            peer = acquire_peer(upstream, ctx)
        end
        if not peer then
            return give_up(mark, BAD_GATEWAY)
        end
        runtime:count_event("retries")
        if not spare_try.given then -- the new try may be dropped too
            api.set_more_tries(1)
        end
        return use_peer(runtime, peer, mark)
    end

    --   failure       TRY_FAILED or RETRYABLE_RESPONSE
    --   last_dropped  the result of was_dropped()
    --   must_give_up  true if the route retries with back-off. advanced_settings makes those retries itself, so none may happen here.
    local function retry(upstream, failure, status, last_dropped, must_give_up)
        local runtime = upstream.runtime
        local tried, last_address, total_tries = try_history.parse_tried_addresses(get("upstream_addr"))
        local earlier_dropped = ngx.ctx.headgate_dropped or NO_DROPPED_TRIES -- does not include the last try
        local got_response = failure == RETRYABLE_RESPONSE

        -- For a dropped try, pass no address, because the peer is not at fault.
        local blamed_address
        if not last_dropped then
            blamed_address = last_address
        end
        local mark = runtime:failed(blamed_address, status, get("upstream_header_time"), get("headgate_peer") or "")
        if must_give_up then
            return give_up(mark, status)
        end
        local policy = policy_of(runtime)
        local out_of_time = policy.total and try_history.sum_response_times(get("upstream_response_time")) >= policy.total
        local unsent_tries, last_unsent = try_history.count_unsent_tries(get("upstream_bytes_sent"))
        -- nginx protects only POST, PATCH and LOCK from being sent twice. $headgate_repeats_writes is set where the route allows that.
        if not last_unsent and not is_idempotent(get("request_method")) and get("headgate_repeats_writes") ~= "1" then
            return give_up(mark, status)
        end
        -- After a read timeout, the pod has the request and may still be working on it. By default, a request on a Gateway API route is
        -- then not repeated (timeout_is_final), unless the pod has since left the upstream.
        local was_read_timeout = status == GATEWAY_TIMEOUT and not last_unsent
        local must_not_repeat = was_read_timeout and deps.timeout_is_final and deps.timeout_is_final()
        if must_not_repeat and not runtime:is_gone(last_address) then
            return give_up(mark, status)
        end

        if last_dropped and not out_of_time then
            ngx.ctx.headgate_dropped = {
                tries = earlier_dropped.tries + 1, unsent = earlier_dropped.unsent + (last_unsent and 1 or 0),
            }
            -- With session affinity, a dropped connection is no reason to move the session to another peer or cluster. So take the last
            -- peer out of `tried`, which lets the affinity pick it again.
            if upstream.affinity then
                local all_tries_dropped = total_tries <= earlier_dropped.tries + 1
                if all_tries_dropped then -- no peer has really failed
                    tried = {}
                end
                tried[last_address] = nil
            end
            return repeat_dropped(upstream, tried, last_address, mark)
        end

        -- Work out how many tries count against the policy. For example, a request has met a dropped connection, a refused connection and a
        -- read timeout:
        --   total_tries    3
        --   failed_peers   2, because the dropped try is not the peer's fault. An early timeout would not count either.
        --   charged_tries  1, because the refused connection is a free unsent try
        --
        -- unsent_tries also includes the early timeouts and some dropped tries. other_unsent_tries leaves those out, so that no try is
        -- subtracted twice.
        local other_unsent_tries = unsent_tries - earlier_dropped.unsent
        local short_timeout = short_connect_timeout(upstream, policy)
        local early_timeouts, last_was_early_timeout = 0, false
        if short_timeout then
            early_timeouts, last_was_early_timeout =
                try_history.count_connect_timeouts(get("upstream_status"), get("upstream_connect_time"))
            if early_timeouts > MAX_EARLY_TIMEOUTS then -- the later tries had the full timeout
                early_timeouts = MAX_EARLY_TIMEOUTS
                last_was_early_timeout = false
            end
            other_unsent_tries = max(0, other_unsent_tries - early_timeouts)
        end
        local free_unsent_tries = min(other_unsent_tries, MAX_FREE_UNSENT_TRIES)
        local failed_peers = total_tries - early_timeouts - earlier_dropped.tries
        local charged_tries = failed_peers - free_unsent_tries

        -- Refuse a retry that was granted only as a precaution, and that the policy does not allow. For example, a route with one try is
        -- granted a second try in case the first is dropped. If the first try meets a read timeout instead, the request must not use that
        -- grant. All other grants were checked against the policy when they were made.
        --
        -- Two retries are never refused here. One follows an early timeout, which is free. The other follows a response: nginx has
        -- discarded that response, so the client needs the retry to get any real response.
        local peer_removed = upstream.reconnect and runtime:is_gone(last_address)
        local granted_as_precaution = short_timeout or not spare_try.given
        local always_gets_retry = last_was_early_timeout or got_response
        if granted_as_precaution and not always_gets_retry then
            -- If the failed peer has been removed, failed_peers includes it and upstream.count does not, so the two cannot be compared.
            local no_peer_left = failed_peers >= upstream.count and not peer_removed
            -- Count the last try even if it was unsent. An ordinary grant does that too, because it is decided before the try has failed.
            local tries_including_last = last_unsent and charged_tries + 1 or charged_tries
            if no_peer_left or tries_including_last >= policy.tries then
                return give_up(mark, status)
            end
        end

        -- Two kinds of retries are exempt from the retry budget:
        --   * A retry after an early timeout or a refused connection, because the failed try put no load on a peer.
        --   * A retry after a try to a peer that has been removed, if the upstream has a short connect timeout. When a pod becomes
        --     unreachable, all requests that wait for it are aborted at once, and their retries would exhaust the budget. The exemption is
        --     safe, because a removed pod gets no further requests, and so cannot cause further retries.
        local last_was_free_refusal = last_unsent and status == BAD_GATEWAY and free_unsent_tries < MAX_FREE_UNSENT_TRIES
        local exempt_from_budget = last_was_early_timeout or last_was_free_refusal or peer_removed
        if out_of_time or not runtime:retry(exempt_from_budget) then
            return give_up(mark, status)
        end
        if last_was_early_timeout then
            runtime:count_event("early_timeouts")
        end

        ctx.tried, ctx.key = tried, nil
        local peer = acquire_peer(upstream, ctx)
        if not peer and total_tries >= upstream.count then
            -- All peers have been tried. Allow them again, because some of those tries may only have been dropped.
            ctx.tried = nil
            peer = acquire_peer(upstream, ctx)
        end
        if not peer then
            return give_up(mark, status)
        end

        -- Each "+ 1" below counts the try that starts now.
        local may_time_out_early = short_timeout and early_timeouts < MAX_EARLY_TIMEOUTS
        local policy_has_try_left = charged_tries + 1 < policy.tries
        local grant_another_try = false
        if last_was_early_timeout and not got_response then -- the failed try was free
            grant_another_try = true
        elseif policy_has_try_left then
            local untried_peer_remains = failed_peers + 1 < upstream.count
            if untried_peer_remains then
                -- Ask the retry budget to promise one more retry. If the current retry was exempt from the budget, the request has not used
                -- up its earlier promise, and needs no new one.
                grant_another_try = exempt_from_budget or runtime:may_retry()
            end
            -- With a short connect timeout, grant a try even if no untried peer remains or the budget promises none. The try that starts
            -- now may time out early, because a NodePort has passed it to a dead pod.
            if may_time_out_early and not got_response and upstream.count > 1 then
                grant_another_try = true
            end
        end
        if grant_another_try then
            api.set_more_tries(1)
        end
        if short_timeout then
            -- Keep the short timeout only while another try can follow. The last try gets the full connect timeout.
            if grant_another_try and may_time_out_early then
                api.set_timeouts(short_timeout)
            else
                api.set_timeouts(policy.connect or DEFAULT_CONNECT_SECONDS)
            end
        end
        return use_peer(runtime, peer, mark)
    end

    return function()
        -- If this handler returns without a peer, nginx uses the pool's local fallback server, which responds with 503.
        local id = routed_upstream()
        local is_subrequest = false
        if not id and deps.claim then -- the response cache hides the upstream's ID until a lookup has missed
            id = deps.claim()
            is_subrequest = not routed_upstream() -- claim() hands the upstream back only to the client's own request
        end
        id = id or ""
        -- If the upstream was deleted after the request was routed, last() still returns its final version.
        local upstream = upstreams:get(id, state:stamp()) or upstreams:last(id)
        if not upstream or upstream.count == 0 then
            return
        end
        -- A background update of the cache is a subrequest, and has no log phase to report its end. A WebSocket is usually idle, and lasts
        -- much longer than a backlog. So both take plain turns.
        local is_upgrade = upstream.runtime.serves_upgrades and (get("headgate_upgrade") or "") ~= ""
        adds_to_backlog = not is_subrequest and not is_upgrade
        ctx.adapts = adds_to_backlog
        if logins.used then
            loan = logins.begin_try()
            if loan == false then
                return give_up(get("headgate_peer") or "", UNAVAILABLE)
            end
        end
        local failure, status = api.get_last_failure()
        local dropped = failure and was_dropped(failure, status)
        local must_give_up
        -- `used` is false until this worker has seen a request with advanced settings.
        if advanced_settings.used then
            upstream, must_give_up = advanced_settings.balance(upstream, failure, dropped)
        end
        if failure then
            return retry(upstream, failure, status, dropped, must_give_up)
        end
        return first_try(upstream)
    end
end

return _M
