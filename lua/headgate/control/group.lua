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
        local quota_file = ""
        local processed = 0
        local failure
        -- An "origin" is the random ID under which a host reports its quota counts. merge() ignores this host's own counts.
        local own_origin = quotas and quotas:origin()
        -- Each record has a key, a text and two numbers, whose meaning depends on its kind.
        for kind, key, text, number1, number2 in records.each(reply.body() or "") do
            if kind == records.RATE then -- usage to add to a rate limiter's bucket
                -- A bucket measures requests as time. At 10 requests per second, for example, one request uses 100,000 microseconds.
                -- rate.charge calls the usage `step` and the capacity `depth`, and takes both in microseconds.
                local namespace, usage_us, capacity_ms = text, number1, number2
                local store = deps.stores:open("rates", namespace)
                rate.charge(store, key, { step = usage_us, depth = capacity_ms * 1000 }, deps.now(), host_count)
            elseif kind == records.QUOTA and quotas then -- one host's count of a quota
                local count, period_end = number1, number2
                -- Quotas are counted in files. The text names the file, and an empty text means the file of the previous record.
                if text ~= "" then
                    quota_file = text
                end
                local err = quotas:merge(own_origin, quota_file, key, count, period_end, ngx.now())
                failure = err or failure
            elseif kind == records.TICKET_KEY then
                local ticket_key, ttl_seconds = text, number1
                tickets.store(dict, ticket_key, ttl_seconds)
            elseif kind == records.LOGIN and logout.is_revocation_key(key) then -- a logout
                local namespace, ttl_seconds = text, number1
                if namespace ~= "" then
                    deps.stores:open("logouts", namespace):set(key, true, ttl_seconds)
                else -- release 0.3 sends no namespace
                    deps.stores:open("logouts", logout.UNKNOWN_NAMESPACE):set(key, true, ttl_seconds)
                    shared.headgate_logins:set(key, "", ttl_seconds) -- a fallback in case the store's share is full
                end
            elseif kind == records.LOGIN then -- a refreshed session
                local session, ttl_seconds = text, number1
                shared.headgate_logins:set(key, session, ttl_seconds)
            elseif kind == records.BINDING then -- session affinity: binds a client IP to an endpoint
                local endpoint, ttl_seconds = text, number1
                client_address.bind(shared.headgate_clients, key, endpoint, ttl_seconds, deps.now())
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
        local args = ngx.req.get_uri_args()
        local out = buffer.new()
        -- ?cursor= is empty for the first page. ?skip= lists the origins whose quota counts the caller does not need.
        local cursor, skip = tostring(args.cursor or ""), tostring(args.skip or "")
        if cursor == "" then
            for key, seconds in pairs(tickets.all(dict)) do
                if #out < PAGE_BYTES / 2 then -- leave room for the quota counts
                    records.put(out, records.TICKET_KEY, tickets.name_of(key), key, seconds, 0) -- the second number is unused
                end
            end
        end
        local next_cursor, origin = "", ""
        if quotas then
            next_cursor = quotas:list(out, PAGE_BYTES, cursor, skip, ngx.now()) or ""
            origin = quotas:origin() or ""
        end
        local body = origin .. " " .. next_cursor .. "\n" .. out:get()
        ngx.header["Content-Type"] = "application/octet-stream"
        ngx.header["Content-Length"] = #body
        ngx.print(body)
    end

    return put_records, get_records
end

return _M
