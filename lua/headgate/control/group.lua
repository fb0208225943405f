--- The calls by which the daemon brings the records of other hosts, and reads those that another
-- host has missed (docs/internals/interfaces.md).
local buffer = require "string.buffer"
local client_address = require "headgate.upstream.affinity.client_address"
local logout = require "headgate.filter.authenticate.oidc.logout"
local rate = require "headgate.pdk.rate"
local records = require "headgate.group.records"
local tickets = require "headgate.listener.tickets"
local whole_number = require "headgate.control.whole_number"

local _M = {}

-- A count of a quota takes a dozen system calls.
local RECORDS_PER_YIELD = 100
local PAGE_BYTES = 28 * 1024

--- Make the handlers of PUT and GET /v1/group.
-- @tparam table o ngx, now, yield; group: see group/sender.lua; stores: see shared/store.lua
-- @tparam table reply see api.lua
function _M.new(o, reply)
    local ngx, dict, quotas = o.ngx, o.group.dict, o.group.quotas
    local shared = ngx.shared

    local function put()
        local hosts, file, n, failure = whole_number(ngx.req.get_uri_args().hosts) or 2, "", 0, nil
        local own = quotas and quotas:origin()
        for kind, key, text, a, b in records.each(reply.body() or "") do
            if kind == records.RATE then
                local store = o.stores:open("rates", text)
                rate.charge(store, key, { step = a, depth = b * 1000 }, o.now(), hosts)
            elseif kind == records.QUOTA and quotas then
                file = text ~= "" and text or file
                failure = quotas:merge(own, file, key, a, b, ngx.now()) or failure
            elseif kind == records.TICKET_KEY then
                tickets.store(dict, text, a)
            elseif kind == records.LOGIN and text ~= "" and logout.is_key(key) then
                o.stores:open("logouts", text):set(key, true, a)
            elseif kind == records.LOGIN and logout.is_key(key) then -- from a host of release 0.3
                o.stores:open("logouts", logout.UNKNOWN_NAMESPACE):set(key, true, a)
                shared.headgate_logins:set(key, text, a) -- in case that share is used up
            elseif kind == records.LOGIN then
                shared.headgate_logins:set(key, text, a)
            elseif kind == records.BINDING then
                client_address.bind(shared.headgate_clients, key, text, a, o.now())
            end
            n = n + 1
            if n % RECORDS_PER_YIELD == 0 then
                o.yield()
            end
        end
        if failure then
            return reply.refuse(507, "disk", { message = failure })
        end
        return reply.answer(200, "{}")
    end

    local function get()
        local args, out = ngx.req.get_uri_args(), buffer.new()
        local cursor, skip = tostring(args.cursor or ""), tostring(args.skip or "")
        for key, seconds in pairs(cursor == "" and tickets.all(dict) or {}) do
            if #out < PAGE_BYTES / 2 then
                records.put(out, records.TICKET_KEY, tickets.name_of(key), key, seconds, 0)
            end
        end
        cursor = quotas and quotas:list(out, PAGE_BYTES, cursor, skip, ngx.now()) or ""
        local body = (quotas and quotas:origin() or "") .. " " .. cursor .. "\n" .. out:get()
        ngx.header["Content-Type"], ngx.header["Content-Length"] = "application/octet-stream", #body
        ngx.print(body)
    end

    return put, get
end

return _M
