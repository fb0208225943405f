--- Envoy's external authorization protocol over HTTP. The server receives a copy of the client's request, and allows it by responding with
-- 200. An "edit" is a header change: { "set", "add" or "remove", name, value }.
local joined = require("headgate.pdk.headers").joined

local _M = {}

local REMOVE_HEADER = "x-envoy-auth-headers-to-remove"
-- If a call passes through nginx, this header has the server's Connection, and Connection itself is nginx's.
local RELAYED_CONNECTION = "x-headgate-connection"
-- These headers describe the server's own response, so they say nothing about the request.
local DESCRIBES_RESPONSE = {
    ["content-encoding"] = true, ["content-type"] = true, date = true, server = true,
    [REMOVE_HEADER] = true,
}

function _M.build_request(check, _, request)
    request.target = (check.prefix or "") .. request.target
    request.body = request.body or ""
    return request
end

--- Return the set of headers that the server has meant only for its own connection (RFC 9110 section 7.6.1).
local function find_hop_by_hop(headers)
    local names = { [RELAYED_CONNECTION] = true }
    for _, header in ipairs({ "connection", RELAYED_CONNECTION }) do
        for name in (joined(header, headers[header]) or ""):lower():gmatch("[^%s,]+") do
            names[name] = true
        end
    end
    return names
end

local function allowed_result(check, headers)
    local hop_by_hop = find_hop_by_hop(headers)
    local edits = {}
    -- The backend trusts the listed headers. So if the server does not send one of them, remove any value that the client has sent.
    for i, name in ipairs(check.copied) do
        local value = not hop_by_hop[name] and joined(name, headers[name])
        edits[i] = { value and "set" or "remove", name, value or "" }
    end
    -- An empty list copies nothing. Before Gateway API 1.7.1 it meant all headers, so a backend may still trust those that the server
    -- sends. It must not get the client's values in their place.
    if #check.copied == 0 then
        for name in pairs(headers) do
            if not DESCRIBES_RESPONSE[name] then
                edits[#edits + 1] = { "remove", name, "" }
            end
        end
    end
    local to_remove = joined(REMOVE_HEADER, headers[REMOVE_HEADER]) or ""
    for name in to_remove:gmatch("[^%s,]+") do
        edits[#edits + 1] = { "remove", name, "" }
    end
    return { allowed = true, request_edits = edits, response_edits = {} }
end

-- A 2xx other than 200 would look like a success, so it becomes 403.
function _M.parse_response(check, response)
    local status = response.status
    local edits = {}
    if status == 200 then
        return allowed_result(check, response.headers)
    elseif status >= 500 then
        error("it answered " .. status, 0)
    end
    -- Copy the rejection's headers, except for the two that nginx writes itself, and those of the server's connection.
    response.headers.date, response.headers.server = nil, nil
    for name in pairs(find_hop_by_hop(response.headers)) do
        response.headers[name] = nil
    end
    for name, values in pairs(response.headers) do
        for i, value in ipairs(values) do
            local action = i == 1 and "set" or "add"
            edits[#edits + 1] = { action, name, value }
        end
    end
    return { status = status < 300 and 403 or status, response_edits = edits, body = response.body }
end

return _M
