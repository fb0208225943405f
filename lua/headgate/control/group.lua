--- Replicates state between the edge hosts of a high-availability group: rate limits, quotas, TLS ticket keys, logins and session affinity.
-- With PUT /v1/group, the daemon delivers records from other hosts. With GET /v1/group, it reads this host's records for a host that has
-- missed them.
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
local PAGE_BYTES = 28 * 1024 -- GET /v1/group returns the records in pages of about this size
local DEFAULT_HOST_COUNT = 2 -- the sender and this host

function _M.new(deps, http)
    local ngx, ticket_dict, quotas = deps.ngx, deps.group.dict, deps.group.quotas
    local shared = ngx.shared

    -- The leaky bucket measures requests as time: at a limit of 10 per second, one request takes 100,000 microseconds.
    local function charge_rate_limit(key, namespace, usage_us, capacity_ms, host_count)
        local store = deps.stores:open("rates", namespace)
        local capacity_us = capacity_ms * 1000
        rate.charge(store, key, { step = usage_us, depth = capacity_us }, deps.now(), host_count)
    end

    local function put_records()
        -- ?hosts= is the number of hosts that currently share the rate limits.
        local host_count = whole_number(ngx.req.get_uri_args().hosts) or DEFAULT_HOST_COUNT
        local quota_file = ""
        local processed = 0
        local last_quota_error
        -- Each host labels its quota counts with its random ID. merge() needs our ID to ignore our own counts when a host sends them back.
        local own_host_id = quotas and quotas:host_id()
        -- Every record consists of a kind, a key, a text and two numbers. Their meaning depends on the kind, so each branch names them.
        for kind, key, text, number1, number2 in records.each(http.read_body() or "") do
            if kind == records.RATE then
                local namespace, usage_us, capacity_ms = text, number1, number2
                charge_rate_limit(key, namespace, usage_us, capacity_ms, host_count)
            elseif kind == records.QUOTA and quotas then
                local file_name, count, period_end = text, number1, number2
                -- To save space, the sender omits the file name if it is the same as in the previous QUOTA record.
                if file_name ~= "" then
                    quota_file = file_name
                end
                local err = quotas:merge(own_host_id, quota_file, key, count, period_end, ngx.now())
                last_quota_error = err or last_quota_error
            elseif kind == records.TICKET_KEY then
                local ticket_key, ttl_seconds = text, number1
                tickets.store(ticket_dict, ticket_key, ttl_seconds)
            elseif kind == records.LOGIN and logout.is_revocation_key(key) then -- logouts are LOGIN records with a special key
                local namespace, ttl_seconds = text, number1
                deps.stores:open("logouts", namespace):set(key, true, ttl_seconds)
            elseif kind == records.LOGIN then -- another host has refreshed an OIDC session
                local session, ttl_seconds = text, number1
                shared.headgate_logins:set(key, session, ttl_seconds)
            elseif kind == records.BINDING then
                local endpoint, ttl_seconds = text, number1
                client_address.bind(shared.headgate_clients, key, endpoint, ttl_seconds, deps.now())
                if deps.saved_bindings then
                    deps.saved_bindings.save(key, endpoint, ttl_seconds)
                end
            end
            processed = processed + 1
            if processed % RECORDS_PER_YIELD == 0 then
                deps.yield()
            end
        end
        if last_quota_error then
            return http.send_error(507, "disk", { message = last_quota_error })
        end
        return http.send_json(200, "{}")
    end

    local function append_ticket_keys(page)
        local unused_number = 0 -- every record has two numbers, but a ticket key needs only one
        for ticket_key, ttl_seconds in pairs(tickets.all(ticket_dict)) do
            if #page < PAGE_BYTES / 2 then -- leave room for the quota counts
                records.put(page, records.TICKET_KEY, tickets.name_of(ticket_key), ticket_key, ttl_seconds, unused_number)
            end
        end
    end

    -- Send one page of the stored quota counts. The first page, for which ?cursor= is empty, also contains the ticket keys.
    -- The response starts with the line "<this host's ID> <cursor of the next page>". On the last page, that cursor is empty.
    local function get_records()
        local args = ngx.req.get_uri_args()
        local page = buffer.new()
        local cursor = tostring(args.cursor or "")
        local skipped_host_ids = tostring(args.skip or "") -- the caller does not need the counts of these hosts
        if cursor == "" then
            append_ticket_keys(page)
        end
        local next_cursor, own_host_id = "", ""
        if quotas then
            next_cursor = quotas:list(page, PAGE_BYTES, cursor, skipped_host_ids, ngx.now()) or ""
            own_host_id = quotas:host_id() or ""
        end
        local body = own_host_id .. " " .. next_cursor .. "\n" .. page:get()
        ngx.header["Content-Type"] = "application/octet-stream"
        ngx.header["Content-Length"] = #body
        ngx.print(body)
    end

    return put_records, get_records
end

return _M
