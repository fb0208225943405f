--- Envoy's ext_authz over HTTP: the server gets the request itself, and admits it with 200.
-- filter/forwardauth/ext_authz.lua describes the two functions.
local joined = require("headgate.pdk.headers").joined

local _M = {}

local REMOVALS = "x-envoy-auth-headers-to-remove"
-- These describe the answer. In the request they would misdescribe the client's body.
local OF_ANSWER = {
    ["content-encoding"] = true, ["content-type"] = true, date = true, server = true,
    [REMOVALS] = true,
}

function _M.request(check, _, asked)
    asked.target, asked.body = (check.prefix or "") .. asked.target, asked.body or ""
    return asked
end

local function admission(check, headers)
    local edits = {}
    -- The backend trusts these, so the client's go even if the server sends none.
    for i, name in ipairs(check.copied) do
        edits[i] = { headers[name] and "set" or "remove", name, joined(name, headers[name]) or "" }
    end
    for name, values in pairs(headers) do
        if not check.copied[1] and not OF_ANSWER[name] then
            edits[#edits + 1] = { "set", name, joined(name, values) }
        end
    end
    for name in (joined(REMOVALS, headers[REMOVALS]) or ""):gmatch("[^%s,]+") do
        edits[#edits + 1] = { "remove", name, "" }
    end
    return { admitted = true, request = edits, response = {} }
end

function _M.result(check, answer)
    local status, edits = answer.status, {}
    if status == 200 then
        return admission(check, answer.headers)
    elseif status >= 500 then
        error("it answered " .. status, 0)
    end
    answer.headers.date, answer.headers.server = nil, nil
    for name, values in pairs(answer.headers) do
        for i, value in ipairs(values) do
            edits[#edits + 1] = { i == 1 and "set" or "add", name, value }
        end
    end
    return { status = status < 300 and 403 or status, response = edits, body = answer.body }
end

return _M
