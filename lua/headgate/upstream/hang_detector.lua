--- Finds peers (endpoints) that accept connections but no longer respond, and "ejects" them, which takes them out of load balancing
-- (docs/design/load-balancing.md).
--
-- A request without a response proves nothing: it may be a long poll, or its client may have left
-- on purpose. So it only makes its peer a suspect, and the suspect gets a probe (probe.lua). The
-- peer is hung if it responds neither to the probe nor to any client in the meantime. A hung peer
-- is ejected if another peer of the upstream responds to the same probe.
--
-- The peer may only be pausing, for example for a garbage collection. So its ejection has two stages, which peer.silence records. At first
-- the peer is PAUSED, and still gets the requests of its sticky sessions. Later it is HUNG, and gets no requests. The peer returns as soon
-- as it responds to a probe.
local HUNG = require("headgate.upstream.ejections").HUNG
local PAUSED = require("headgate.upstream.ejections").PAUSED
local runtime_module = require "headgate.upstream.runtime"
local probe = require "headgate.upstream.probe"

local key_of = runtime_module.key_of

local _M = {}
local mt = { __index = _M }

-- A "check" consists of the probe of a suspect and the probes of the peers that it is compared with. A suspect is checked once in each
-- period of this length, by only one of the workers.
local INTERVAL_SECONDS = 2
-- The durations of the three steps of a check:
--   0 to 0.5 s    only the suspect is probed
--   0.5 to 1.5 s  up to COMPARED_PEERS other peers are probed too
--   1.5 to 2 s    the suspect gets extra time
-- So a suspect is ejected only if it has not responded in 2 s, while another peer has responded within 1 s.
local ALONE_SECONDS, COMPARE_SECONDS, EXTRA_SECONDS = 0.5, 1, 0.5
local COMPARED_PEERS = 3
-- A peer can also be ejected for too many failed requests. Such a peer is not checked until this many seconds before its ejection ends.
local RECHECK_SECONDS = 5
-- Each failed check keeps the peer out for this long. The next check follows in about 3 s.
local EJECT_SECONDS = 10
-- A peer loses its sticky sessions when it has failed all checks for this long.
local KEEP_SESSIONS_SECONDS = 30
local VERDICT_SECONDS = 5
-- The limits for checks that run at the same time in one worker. Each running check takes one timer and a few connections.
local MAX_CHECKS, MAX_CHECKS_PER_UPSTREAM = 32, 4
local TIMER_BUDGET_SECONDS = 1

function _M.new(deps)
    return setmetatable({
        registry = deps.peers, ngx = deps.ngx, semaphore = deps.semaphore, send = deps.send, later = deps.later,
        work_by_runtime = {},
        running_timers = 0,
    }, mt)
end

local function work_of(self, runtime)
    local work = self.work_by_runtime[runtime]
    if not work then
        work = {
            queue = {}, -- the suspects that await a check, oldest first
            options_by_suspect = {}, -- has an entry for each peer whose check is queued or running
            options_by_ejected_peer = {}, -- has an entry for each peer that this module has ejected, and checks until it recovers
            running_timers = 0,
        }
        self.work_by_runtime[runtime] = work
    end
    return work
end

local function schedule(work, peer, probe_options)
    if not work.options_by_suspect[peer] then
        work.options_by_suspect[peer] = probe_options
        work.queue[#work.queue + 1] = peer
    end
end

local function add_suspect(self, runtime, peer, get)
    local work = work_of(self, runtime)
    schedule(work, peer, work.options_by_suspect[peer] or probe.target(get))
end

local function may_eject(runtime)
    return not runtime.ejection.off and #runtime.ready + #runtime.draining > 1
end

function _M:suspect(runtime, peer, get)
    if may_eject(runtime) then
        add_suspect(self, runtime, peer, get)
    end
end

--- Report whether the peer of the current request is known to hang. The call also makes the peer a suspect, even if the peer cannot be
-- ejected.
function _M:is_hung(id, get)
    local runtime = self.registry.runtimes[id]
    local peer = runtime and runtime:last_peer(get)
    if not peer then
        return false
    end
    add_suspect(self, runtime, peer, get)
    local found_at = self.registry.dict:get("hung/" .. key_of(runtime, peer))
    return found_at ~= nil and self.registry.now() - found_at < VERDICT_SECONDS
end

--- Send a probe, which counts against the concurrency limits like any request. A peer at its limit
-- is not probed: it may be merely busy, and it gets no further requests anyway.
local function send_within_limits(self, runtime, peer, probe_options)
    if not runtime.has_concurrency_limit then
        return self.send(peer.address, probe_options)
    end
    local result, reply = "skipped", nil
    if runtime.admission:try_enter() then
        if runtime:enter(peer) then
            result, reply = self.send(peer.address, probe_options)
            runtime:leave(peer)
        end
        runtime.admission:leave()
    end
    return result, reply
end
_M.send_within_limits = send_within_limits

--- @treturn table whose field `responded` becomes true as soon as one of those peers responds
local function probe_others(self, runtime, suspect, probe_options)
    local others = {}
    for _, peers in ipairs({ runtime.ready, runtime.draining }) do
        for _, peer in ipairs(peers) do
            local in_use = not peer.cluster or peer.cluster.in_use
            local gets_traffic = in_use and not peer.blocked and not peer.ejected_until
            if peer ~= suspect and gets_traffic then
                others[#others + 1] = peer
            end
        end
    end
    local outcome = { responded = false }
    for _ = 1, math.min(COMPARED_PEERS, #others) do
        local random_index = math.floor(self.registry.random() * #others) + 1
        local peer = table.remove(others, random_index)
        self.ngx.thread.spawn(function()
            if send_within_limits(self, runtime, peer, probe_options) == "responded" then
                outcome.responded = true
            end
        end)
    end
    return outcome
end

--- @treturn string "responded"; "timeout" if the peer hangs; "failed" or "skipped" if the probe did not reach the peer
-- @treturn boolean|nil whether another peer has responded to the same probe
local function probe_suspect(self, runtime, peer, probe_options)
    local probe_done = self.semaphore.new(0)
    local result
    self.ngx.thread.spawn(function()
        result = send_within_limits(self, runtime, peer, probe_options)
        -- Signal every result except a timeout. After a timeout, all three steps below must still run, to compare the suspect with others.
        if result ~= "timeout" then
            probe_done:post(1)
        end
    end)
    if probe_done:wait(ALONE_SECONDS) then
        return result
    end
    local ejections = self.registry.ejections
    local watched_since = self.registry.now()
    ejections:watch(key_of(runtime, peer))
    local others
    if may_eject(runtime) then
        others = probe_others(self, runtime, peer, probe_options)
    end
    if probe_done:wait(COMPARE_SECONDS) then
        return result
    end
    -- Read the others' result before the wait, so that they do not get the extra time too.
    local other_responded = others and others.responded
    if probe_done:wait(EXTRA_SECONDS) then
        return result
    end
    local served_a_client = ejections:responded_since(key_of(runtime, peer), watched_since)
    return served_a_client and "responded" or "timeout", other_responded
end

local function eject_or_extend(registry, runtime, peer)
    local peer_key = key_of(runtime, peer)
    local ejected_until = registry.now() + EJECT_SECONDS
    if peer.ejected_until then
        local stays_paused = peer.silence == PAUSED
            and registry.ejections:silent_for(peer_key) < KEEP_SESSIONS_SECONDS
        runtime:set_silence(peer, math.max(peer.ejected_until, ejected_until), stays_paused and PAUSED or HUNG)
        return
    end
    registry.ejections:begin_silence(peer_key)
    runtime:set_silence(peer, ejected_until, PAUSED)
    runtime:count_event("ejections")
    registry.log("endpoint ", peer.address, " of ", runtime.id, " does not respond to a probe, ",
        "while other endpoints do: it gets only the requests of its sticky sessions")
end

local function check_suspect(self, runtime, work, peer, probe_options)
    local registry = self.registry
    local peer_key = key_of(runtime, peer)
    local period = math.floor(registry.now() / INTERVAL_SECONDS)
    -- Every ejection sets peer.ejected_until, but only an ejection by this module sets peer.silence. A peer that was ejected for failed
    -- requests needs no check until shortly before it returns.
    local is_ejected_for_failures = peer.ejected_until and not peer.silence
    local stays_ejected = is_ejected_for_failures and peer.ejected_until - registry.now() > RECHECK_SECONDS
    local was_removed = peer.gone
    if was_removed or stays_ejected then
        return
    end
    -- Only one worker checks the peer in each period: the first to add this entry to the shared dict.
    local is_first_worker = registry.dict:safe_add("probe/" .. peer_key .. "/" .. period, true, INTERVAL_SECONDS)
    if not is_first_worker then
        return
    end
    local result, other_responded = probe_suspect(self, runtime, peer, probe_options)
    runtime:sync_health()
    if result == "timeout" then
        registry.dict:safe_set("hung/" .. peer_key, registry.now(), VERDICT_SECONDS)
        if other_responded and not peer.gone then
            eject_or_extend(registry, runtime, peer)
        end
    else
        registry.dict:delete("hung/" .. peer_key)
    end
    if result == "responded" and peer.silence then
        registry.ejections:record_success(peer_key)
        runtime:set_silence(peer, registry.now(), peer.silence)
        runtime:sync_health()
    end
    -- While the peer is ejected for hanging, tick() must keep checking it with the same options.
    work.options_by_ejected_peer[peer] = peer.silence and probe_options
end

--- This timer stops after TIMER_BUDGET_SECONDS, so that an upstream with many hung peers cannot occupy the timers that other upstreams
-- need.
local function run_checks(_, self, runtime, work)
    local deadline = self.registry.now() + TIMER_BUDGET_SECONDS
    while #work.queue > 0 and self.registry.now() < deadline and not self.ngx.worker.exiting() do
        local peer = table.remove(work.queue, 1)
        local ok, err = pcall(check_suspect, self, runtime, work, peer, work.options_by_suspect[peer])
        work.options_by_suspect[peer] = nil
        if not ok then
            self.ngx.log(self.ngx.ERR, "failed to run the probe of ", peer.address, ": ", err)
        end
    end
    work.running_timers = work.running_timers - 1
    self.running_timers = self.running_timers - 1
end

local function start_checks(self, runtime, work)
    local timers = math.min(#work.queue, MAX_CHECKS_PER_UPSTREAM - work.running_timers,
        MAX_CHECKS - self.running_timers)
    for _ = 1, timers do
        if self.later(0, run_checks, self, runtime, work) then
            work.running_timers = work.running_timers + 1
            work.last_timer_started_at = self.registry.now()
            self.running_timers = self.running_timers + 1
        end
    end
end

--- Call this once a second.
function _M:tick()
    local due = {}
    for runtime, work in pairs(self.work_by_runtime) do
        for peer, probe_options in pairs(work.options_by_ejected_peer) do
            if peer.ejected_until and self.registry.runtimes[runtime.id] == runtime then
                schedule(work, peer, probe_options)
            else
                work.options_by_ejected_peer[peer] = nil
            end
        end
        if #work.queue > 0 then
            due[#due + 1] = runtime
        elseif work.running_timers == 0 then
            self.work_by_runtime[runtime] = nil
        end
    end
    -- If timers are scarce, the upstream that has waited longest goes first.
    table.sort(due, function(a, b)
        return (self.work_by_runtime[a].last_timer_started_at or 0) < (self.work_by_runtime[b].last_timer_started_at or 0)
    end)
    for _, runtime in ipairs(due) do
        start_checks(self, runtime, self.work_by_runtime[runtime])
    end
end

return _M
