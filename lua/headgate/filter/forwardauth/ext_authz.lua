--- Asks the servers of Gateway API's ExternalAuth whether a request may pass (forwardauth.Filter).
-- Every failure ends in 500.
--
-- A protocol is a module with two functions:
--
--   request(check, r, asked)  turns method, target, headers and body of the client's request into
--                             those for the server
--   result(check, answer)    raises an error, or gives response (edits of headers), and either
--                             admitted, request (edits) and query, or status and body
local auth_reason = require "headgate.pdk.auth_reason"
local read_body = require("headgate.pdk.body").whole
local credentials = require "headgate.pdk.credentials"
local over_grpc = require "headgate.filter.forwardauth.ext_authz_grpc"
local headers = require "headgate.pdk.headers"
local over_http = require "headgate.filter.forwardauth.ext_authz_http"
local http = require "headgate.pdk.http"
local target = require "headgate.pdk.target"

local _M = {}

local NONE = {}
-- For all servers of one request. Each edit searches all headers, and may copy one.
local MAX_EDITS, MAX_EDIT_BYTES = 256, 64 * 1024

--- Like assert, without the name of this file in the message.
local function must(value, err)
    return value or error(err, 0)
end

--- A server may not change how a message is framed, nor where it goes.
local function allowed(edit)
    local key = edit[2]:lower()
    return key:find("^[%w!#$%%&'*+.^_`|~-]+$") and not http.head.NOT_PASSED[key]
        and key ~= "cdn-loop"
end

--- Raise an error for edits that would hold up the worker, or begin another header.
-- @tparam table used counts those of the request
local function vet(edits, used)
    for _, edit in ipairs(edits) do
        used.edits, used.bytes = used.edits + 1, used.bytes + #edit[2] + #edit[3]
        must(used.edits <= MAX_EDITS and used.bytes <= MAX_EDIT_BYTES,
            "it changes more than 256 headers or 64 KiB")
        must(not edit[3]:find("[%z\r\n]"), "the value of a header has a line break or NUL")
    end
end

--- The edits of a response that pass on the headers of a server's refusal. It may raise an error.
function _M.relayed(answer)
    local all, edits = over_http.result(nil, answer).response, {}
    vet(all, { edits = 0, bytes = 0 })
    for _, edit in ipairs(all) do
        edits[#edits + 1] = allowed(edit) and edit or nil
    end
    return edits
end

--- The headers of a request, which only the gateway and the route's filters may describe.
local function described(check, r)
    local all, get = headers.all(r), r.get
    local own = { host = r:authority(), ["x-forwarded-host"] = r:authority() }
    for _, name in ipairs(http.DESCRIBING) do
        own[name] = false
    end
    if r.listener == "forwarded" and get("headgate_port") ~= get("headgate_own_port") then
        own["x-forwarded-port"] = false
    end
    for i = 1, check.after do
        local edit = r.route.steps.request_headers.edits[i]
        local key = edit[2]:lower()
        if own[key] ~= nil then
            own[key] = edit[1] ~= "remove" and edit[3]
        end
    end
    for name, value in pairs(own) do
        all[name] = value or nil
    end
    return all
end

local function headers_for(check, r)
    local all = described(check, r)
    if not check.headers[1] then
        return all
    end
    local chosen = { host = all.host }
    for _, name in ipairs(check.headers) do
        chosen[name] = all[name]
    end
    return chosen
end

--- @tparam table changes new values by name; false removes a parameter
local function change_query(r, changes)
    local kept = {}
    for pair in (r.get("args") or ""):gmatch("[^&]+") do
        if changes[ngx.unescape_uri(pair:match("^[^=]*"))] == nil then
            kept[#kept + 1] = pair
        end
    end
    for name, value in pairs(changes) do
        kept[#kept + 1] = value and ngx.escape_uri(name) .. "=" .. ngx.escape_uri(value) or nil
    end
    ngx.req.set_uri_args(table.concat(kept, "&"))
end

--- Each server is a check. It sees the headers that were set before it is asked.
function _M.checks(conf, route, describe)
    local texts = {}
    for i, check in ipairs(conf.checks) do
        local edits = check.after > 0 and route.steps.request_headers or NONE
        texts[i] = describe(check) .. (edits.id or "")
    end
    return unpack(texts)
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local hooks = {}

    local function ask(check, r, body)
        r:refresh() -- an earlier check may have waited
        local upstream = must(r:upstream(check.to.upstream), "it has no endpoints")
        must(get("hg_loop") ~= "", "it leads back to the gateway")
        local protocol = check.grpc and over_grpc or over_http
        local asked = protocol.request(check, r, {
            method = ngx.req.get_method(), target = target.of(r, check.path), body = body,
            headers = headers_for(check, r),
        })
        asked.headers["cdn-loop"] = upstream.outside and get("hg_loop") or nil
        local request = http.request(check.to, asked.method, asked.target, asked.headers)
        request.body, request.repeatable = asked.body, true
        r:permit(request, "check")
        local answer = must(pdk.call(upstream, request))
        if request.through and answer.status == 502 then -- nginx repeats no POST by itself
            answer = must(pdk.call(upstream, request))
        end
        local result = protocol.result(check, answer)
        vet(result.request or NONE, r.ext_authz)
        vet(result.response, r.ext_authz)
        return result
    end

    local function admit(r, result)
        for _, edit in ipairs(result.request) do
            if allowed(edit) and not credentials.holds_identity(r, edit[2]:lower()) then
                headers.change(r, edit[1], edit[2], edit[3])
            end
        end
        if result.query then
            change_query(r, result.query)
        end
    end

    --- @treturn boolean|nil true if the request was answered
    local function run(check, r)
        headers.apply(r, check.after)
        local body, status
        if check.maxBody then
            body, status = read_body(r, check.maxBody)
            if not body then
                return r:answer(status, status == 507 and "no-body-space" or auth_reason(status))
            end
        end
        local ok, result = pcall(ask, check, r, body)
        if not ok then
            ngx.log(ngx.ERR, "ExternalAuth ", check.to.upstream, " failed: ", result)
            return r:answer(500, "auth-unavailable")
        end
        for _, edit in ipairs(result.response) do
            r.ext_authz[#r.ext_authz + 1] = allowed(edit) and edit or nil
        end
        if not result.admitted then
            return r:respond(result.status, auth_reason(result.status), result.body or "")
        end
        admit(r, result)
    end

    function hooks.access(conf, r)
        r.ext_authz = { edits = 0, bytes = 0 } -- and the list of edits for the response
        r:pin_host()
        for _, check in ipairs(conf.checks) do
            if r.explaining then
                r:note("the authentication server " .. check.to.upstream
                    .. " must admit the request (ExternalAuth); explain does not ask it")
            elseif run(check, r) then
                return true
            end
        end
    end

    --- The peer must get the path that was checked, not one with dot segments.
    function hooks.send(_, r)
        local checked = target.of(r)
        if checked ~= get("request_uri") then
            target.send(r, checked)
        end
    end

    function hooks.header(_, r)
        r.response.edit(r.ext_authz or NONE)
    end

    return hooks
end

return _M
