--- Replicates state between the edge hosts of a high-availability group: rate limits, quotas, TLS ticket keys, logins and
-- session affinity. With PUT /v1/group, the daemon delivers records from other hosts. With GET /v1/group, it reads this host's
-- records for a host that has missed them. See docs/internals/interfaces.md.
local buffer = require "string.buffer"
local client_address = require "headgate.upstream.affinity.client_address"
local logout = require "headgate.filter.authenticate.oidc.logout"
local rate = require "headgate.pdk.rate"
local records = require "headgate.group.records"
local tickets = require "headgate.listener.tickets"
local whole_number = require "headgate.control.whole_number"

local _M = {}

-- Yield often, because merging one quota record takes about a dozen system calls.
local RECORDS_PER_YIELD = 100
local PAGE_BYTES = 28 * 1024

--- Create the handlers of PUT and GET /v1/group.
-- @tparam table deps
--   ngx: the nginx API
--   now: returns monotonic seconds
--   yield: lets other requests run
--   group: the replication dict and the optional quota counters (group/sender.lua)
--   stores: key-value stores in which each namespace has its own share (shared/store.lua)
-- @tparam table reply helpers that read the request body and send JSON responses (api.lua)
function _M.new(deps, reply)
    local ngx, dict, quotas = deps.ngx, deps.group.dict, deps.group.quotas
    local shared = ngx.shared

    local function put_records()
        -- ?hosts= is the number of hosts that currently share the rate limits. There are at least the sender and this host.
        local host_count = whole_number(ngx.req.get_uri_args().hosts) or 2
        local quota_file, processed, failure = "", 0, nil
        -- An "origin" is the random ID under which a host reports its quota counts. merge() ignores this host's own counts.
        local own_origin = quotas and quotas:origin()
        -- Each record has a text and two numbers, whose meaning depends on its kind:
        --   RATE: text is the namespace; a is the usage to add to the rate limiter's bucket, in microseconds;
        --     b is the bucket's capacity, in milliseconds
        --   QUOTA: text is the quota file ("" repeats the previous file); a is one host's count; b is the end of the period
        --   other kinds: text is the value (for a logout, its namespace); a is the TTL in seconds
        for kind, key, text, a, b in records.each(reply.body() or "") do
            if kind == records.RATE then
                local store = deps.stores:open("rates", text)
                rate.charge(store, key, { step = a, depth = b * 1000 }, deps.now(), host_count)
            elseif kind == records.QUOTA and quotas then
                quota_file = text ~= "" and text or quota_file
                failure = quotas:merge(own_origin, quota_file, key, a, b, ngx.now()) or failure
            elseif kind == records.TICKET_KEY then
                tickets.store(dict, text, a)
            elseif kind == records.LOGIN and text ~= "" and logout.is_key(key) then
                -- A LOGIN record is either a logout or a refreshed session, depending on its key. This record is a logout.
                deps.stores:open("logouts", text):set(key, true, a)
            elseif kind == records.LOGIN and logout.is_key(key) then -- a logout from release 0.3, without a namespace
                deps.stores:open("logouts", logout.UNKNOWN_NAMESPACE):set(key, true, a)
                shared.headgate_logins:set(key, text, a) -- a fallback in case the store's share is full
            elseif kind == records.LOGIN then -- a refreshed session
                shared.headgate_logins:set(key, text, a)
            elseif kind == records.BINDING then -- session affinity: binds a client IP to an endpoint
                client_address.bind(shared.headgate_clients, key, text, a, deps.now())
            end
            processed = processed + 1
            if processed % RECORDS_PER_YIELD == 0 then
                deps.yield()
            end
        end
        if failure then
            return reply.refuse(507, "disk", { message = failure })
        end
        return reply.answer(200, "{}")
    end

    -- Send one page of records. The first line is "<origin> <next cursor>". Only the first page contains the ticket keys.
    local function get_records()
        local args, out = ngx.req.get_uri_args(), buffer.new()
        -- ?cursor= is empty for the first page. ?skip= lists the origins whose quota counts the caller does not need.
        local cursor, skip = tostring(args.cursor or ""), tostring(args.skip or "")
        for key, seconds in pairs(cursor == "" and tickets.all(dict) or {}) do
            if #out < PAGE_BYTES / 2 then -- leave room for the quota counts
                records.put(out, records.TICKET_KEY, tickets.name_of(key), key, seconds, 0)
            end
        end
        cursor = quotas and quotas:list(out, PAGE_BYTES, cursor, skip, ngx.now()) or ""
        local body = (quotas and quotas:origin() or "") .. " " .. cursor .. "\n" .. out:get()
        ngx.header["Content-Type"], ngx.header["Content-Length"] = "application/octet-stream", #body
        ngx.print(body)
    end

    return put_records, get_records
end

return _M
