--- Prepares certificates before clients ask for them. After a failover, all clients arrive at once
-- at workers that have served nothing. Parsing a certificate and using its key for the first time
-- would then cost each worker more than the handshake itself.
local preload_list = require "headgate.listener.preload_list"

local _M = {}

-- A worker rests this many times as long as a certificate took, so requests keep 80 % of its time.
local REST_FACTOR = 4
local MIN_REST_SECONDS, MAX_REST_SECONDS = 0.001, 0.25
-- The master delays a reload by at most this long. The workers parse the rest.
local MASTER_SECONDS = 1

--- @tparam table o
--   meta      the shared dict with the list
--   parsed    function(id, stamp); see certificate.lua
--   cache     the LRU cache behind that function
--   warm_key  function(key); see ffi/private_key.lua
--   now       function() monotonic seconds, not cached
--   later     see shared/timers.lua
--   sleep, exiting  ngx.sleep and ngx.worker.exiting
function _M.new(o)
    local self = {}
    local loaded_version = 0
    local loaded_ids = {}
    local running = false

    --- Parse a certificate, unless that would evict one that clients use.
    local function parse(id, version)
        -- A push changes the list before it commits, so the state's stamp may still be the old one.
        -- No real stamp is negative, so this one always finds the newest certificate.
        return o.cache:has_room_for(id) and o.parsed(id, -version)
    end

    --- Free deleted certificates. On a standby host, no traffic would ever evict them.
    local function drop_deleted()
        local listed = {}
        for id in preload_list.each(o.meta) do
            listed[id] = true
        end
        for id in pairs(loaded_ids) do
            if not listed[id] then
                o.cache:delete(id)
            end
        end
        loaded_ids = listed
    end

    local function load_all()
        loaded_version = preload_list.version(o.meta)
        drop_deleted()
        for id in pairs(loaded_ids) do
            if o.exiting() then
                return
            end
            local started = o.now()
            local certificate = parse(id, loaded_version)
            if certificate and not certificate.warm then
                certificate.warm = true
                o.warm_key(certificate.key)
                local rest = REST_FACTOR * (o.now() - started)
                o.sleep(math.min(math.max(rest, MIN_REST_SECONDS), MAX_REST_SECONDS))
            end
        end
    end

    local function run()
        local ok, err = pcall(load_all)
        running = false
        assert(ok, err)
    end

    --- Parse certificates in the master, so that the new workers of a reload inherit them. The keys
    -- stay unused here, so that each worker chooses its own secret RSA blinding factors.
    function self.in_master()
        local deadline = o.now() + MASTER_SECONDS
        for id in preload_list.each(o.meta) do
            if o.now() >= deadline then
                return
            end
            loaded_ids[id] = true
            parse(id, preload_list.version(o.meta))
        end
    end

    --- Start loading in the background if a certificate has changed. Workers call it once a second.
    function self.tick()
        if not running and preload_list.version(o.meta) ~= loaded_version then
            running = o.later(0, run)
        end
    end

    return self
end

return _M
