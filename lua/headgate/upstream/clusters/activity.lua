--- Records how each cluster is used, for the metrics and for `headgate clusters wait`. A request
-- only changes a table of its worker, and a timer publishes that table once a second.
--
-- The daemon finds the open connections to a cluster in the kernel's list of sockets. It cannot see
-- which of them are idle keepalive connections, so the workers list those while the daemon asks.
local _M = {}
local mt = { __index = _M }

local ASKED, IDLE = "clusters/asked", "clusters/idle/"
local LAST_REQUEST, LAST_SESSION = "clusters/request/", "clusters/session/"
local ASKED_SECONDS = 10
local IDLE_LIST_SECONDS = 2
local REMEMBER_SECONDS = 24 * 3600

--- @tparam table o dict: shared; now: function() monotonic seconds; worker: ngx.worker;
--   count: function(cluster name, requests); idle_sockets: function() gives a list of texts
function _M.new(o)
    return setmetatable({ o = o, requests = {}, sessions = {} }, mt)
end

--- A request goes to a cluster.
-- @tparam boolean in_session it belongs to a sticky session
function _M:record(name, in_session)
    self.requests[name] = (self.requests[name] or 0) + 1
    if in_session then
        self.sessions[name] = true
    end
end

--- Publish what this worker has recorded. Call it once a second.
function _M:tick()
    local o = self.o
    for name, requests in pairs(self.requests) do
        o.count(name, requests)
        o.dict:safe_set(LAST_REQUEST .. name, o.now(), REMEMBER_SECONDS)
        if self.sessions[name] then
            o.dict:safe_set(LAST_SESSION .. name, o.now(), REMEMBER_SECONDS)
        end
        self.requests[name] = nil
        self.sessions[name] = nil
    end
    if o.dict:get(ASKED) then
        local sockets = table.concat(o.idle_sockets(), " ")
        o.dict:safe_set(IDLE .. o.worker.id(), sockets, IDLE_LIST_SECONDS)
    end
end

--- The response to GET /v1/cluster. The idle sockets are complete a second after the first call.
-- @treturn table lastRequest and lastSession: seconds ago, or nil; idleSockets: those of all
--   workers (list_pooled in ffi/proxied_requests.lua), separated by spaces
function _M:report(name)
    local o = self.o
    o.dict:safe_set(ASKED, true, ASKED_SECONDS)
    local idle = {}
    for id = 0, o.worker.count() - 1 do
        idle[#idle + 1] = o.dict:get(IDLE .. id)
    end
    local function age(key)
        local time = o.dict:get(key .. name)
        return time and math.max(0, o.now() - time)
    end
    return {
        lastRequest = age(LAST_REQUEST), lastSession = age(LAST_SESSION),
        idleSockets = table.concat(idle, " "),
    }
end

return _M
