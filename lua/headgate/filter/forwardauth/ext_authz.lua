--- Implements the Gateway API's ExternalAuth filter with Envoy's ext_authz protocols (forwardauth.Filter in Go). A route can have several
-- such filters. Each is a `check` in the list conf.checks, and describes one authorization server that must allow the request `r`. If a
-- server fails, the client gets a 500.
--
-- Headers can be edited from two sides. A server may ask for edits in its response. The route may also have its own edits, from a
-- RequestHeaderModifier filter. check.after is the number of the route's edits that are applied before that check.
--
-- The filter keeps its state for a request in r.ext_authz. To save an allocation, that one table holds two things. Its array part lists the
-- edits that the servers want in the client's response. Its named fields count the edits of all servers, to enforce the limits below:
--   { { "set", "X-Trace", "1" }, edit_count = 1, edit_bytes = 8 }
local auth_reason = require "headgate.pdk.auth_reason"
local read_body = require("headgate.pdk.body").whole
local credentials = require "headgate.pdk.credentials"
local grpc_protocol = require "headgate.filter.forwardauth.ext_authz_grpc"
local headers = require "headgate.pdk.headers"
local http_protocol = require "headgate.filter.forwardauth.ext_authz_http"
local private_response = require "headgate.pdk.private_response"
local http = require "headgate.pdk.http"
local target = require "headgate.pdk.target"

local _M = {}

local EMPTY = {}
-- An edit is a list like { "set", "X-User", "ann" }. The other actions are "add" and "remove".
local ACTION, NAME, VALUE = 1, 2, 3
-- These limits apply to all servers of one request together. They bound the CPU time, because each edit scans all headers and may copy
-- one.
local MAX_EDITS, MAX_EDIT_BYTES = 256, 64 * 1024

--- Like assert, without the name of this file in the message.
local function must(value, err)
    return value or error(err, 0)
end

--- A server may not change the headers that describe the client's connection or body, nor CDN-Loop, with which the gateway detects request
-- loops.
local function is_allowed_edit(edit)
    local lower_name = edit[NAME]:lower()
    local is_valid_name = lower_name:find("^[%w!#$%%&'*+.^_`|~-]+$")
    return is_valid_name and not http.head.NOT_PASSED[lower_name] and lower_name ~= "cdn-loop"
end

local function validate_edits(edits, totals)
    for _, edit in ipairs(edits) do
        totals.edit_count = totals.edit_count + 1
        totals.edit_bytes = totals.edit_bytes + #edit[NAME] + #edit[VALUE]
        must(totals.edit_count <= MAX_EDITS and totals.edit_bytes <= MAX_EDIT_BYTES,
            "it changes more than 256 headers or 64 KiB")
        must(not edit[VALUE]:find("[%z\r\n]"), "the value of a header has a line break or NUL")
    end
end

function _M.rejection_header_edits(response)
    local no_check = nil -- parse_response needs a check's settings only for a response that allows the request
    local all = http_protocol.parse_response(no_check, response).response_edits
    local edits = {}
    validate_edits(all, { edit_count = 0, edit_bytes = 0 })
    for _, edit in ipairs(all) do
        if is_allowed_edit(edit) then
            edits[#edits + 1] = edit
        end
    end
    return edits
end

--- Return the request's headers as the authorization server should see them. The server trusts the headers that describe the original
-- request, such as X-Forwarded-Host. So their values come only from the gateway or the route's header edits, never from the client.
local function sanitized_headers(check, r)
    local get = r.get
    local all = headers.all(r)
    -- `overrides` maps each of these header names to the value that the server gets, or to false if the header is to be removed.
    local overrides = { host = r:authority(), ["x-forwarded-host"] = r:authority() }
    for _, name in ipairs(http.DESCRIBING) do
        overrides[name] = false
    end
    -- If trusted proxies are configured, r.listener is "forwarded", and the X-Forwarded-Port that we send ($headgate_port) may have been
    -- copied from the request. Remove it unless it equals the port that the gateway has determined itself ($headgate_own_port).
    if r.listener == "forwarded" and get("headgate_port") ~= get("headgate_own_port") then
        overrides["x-forwarded-port"] = false
    end
    -- The route's own edits are trusted, so the overrides must not undo those that come before this check. For example, if the route sets
    -- X-Forwarded-Host, the server gets that value.
    for i = 1, check.after do
        local edit = r.route.steps.request_headers.edits[i]
        local lower_name = edit[NAME]:lower()
        if overrides[lower_name] ~= nil then
            if edit[ACTION] == "remove" then
                overrides[lower_name] = false
            else
                overrides[lower_name] = edit[VALUE]
            end
        end
    end
    for name, value in pairs(overrides) do
        all[name] = value or nil
    end
    return all
end

local function headers_for_server(check, r)
    local all = sanitized_headers(check, r)
    if #check.headers == 0 then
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
        local name = ngx.unescape_uri(pair:match("^[^=]*"))
        if changes[name] == nil then
            kept[#kept + 1] = pair
        end
    end
    for name, value in pairs(changes) do
        if value then
            kept[#kept + 1] = ngx.escape_uri(name) .. "=" .. ngx.escape_uri(value)
        end
    end
    ngx.req.set_uri_args(table.concat(kept, "&"))
end

--- Header edits that come before a check can change the server's decision. So if there are any, the fingerprint includes the ID of the
-- route's RequestHeaderModifier.
function _M.checks(conf, route, serialize)
    local fingerprints = {}
    for i, check in ipairs(conf.checks) do
        local header_modifier = check.after > 0 and route.steps.request_headers or EMPTY
        fingerprints[i] = serialize(check) .. (header_modifier.id or "")
    end
    return unpack(fingerprints)
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local hooks = {}

    -- Any failure raises an error. The validated result has one of two forms:
    --   { allowed = true, request_edits, response_edits, query_changes }
    --   { status, body, response_edits } for a rejection
    local function call_server(check, r, body)
        r:refresh() -- the configuration may have changed during an earlier check
        local upstream = must(r:upstream(check.to.upstream), "it has no endpoints") -- In these messages, "it" is the server.
        -- $hg_loop is the value of CDN-Loop for the next hop. It is empty if the request has passed through headgate too often.
        must(get("hg_loop") ~= "", "it leads back to the gateway")
        local protocol = check.grpc and grpc_protocol or http_protocol
        local message = protocol.build_request(check, r, {
            method = ngx.req.get_method(), target = target.of(r, check.path), body = body,
            headers = headers_for_server(check, r),
        })
        -- A server outside the cluster could send the subrequest on to a gateway, and so cause a loop. Only such a server gets CDN-Loop.
        message.headers["cdn-loop"] = upstream.outside and get("hg_loop") or nil
        local subrequest = http.request(check.to, message.method, message.target, message.headers)
        subrequest.body = message.body
        subrequest.repeatable = true -- The request may be retried, even if it has a body.
        r:permit(subrequest, "check")
        local response = must(pdk.call(upstream, subrequest))
        -- A call that needs HTTP/2 or a verified TLS certificate goes through an internal nginx proxy, and then has `through` set.
        -- If the proxy's connection fails, the proxy responds with 502, and does not retry a POST. So retry once here.
        if subrequest.through and response.status == 502 then
            response = must(pdk.call(upstream, subrequest))
        end
        local result = protocol.parse_response(check, response)
        local totals = r.ext_authz
        validate_edits(result.request_edits or EMPTY, totals)
        validate_edits(result.response_edits, totals)
        return result
    end

    local function apply_request_changes(r, result)
        for _, edit in ipairs(result.request_edits) do
            -- The server may not overwrite a header in which an earlier policy has put a verified identity.
            if is_allowed_edit(edit) and not credentials.holds_identity(r, edit[NAME]:lower()) then
                headers.change(r, edit[ACTION], edit[NAME], edit[VALUE])
            end
        end
        if result.query_changes then
            change_query(r, result.query_changes)
        end
    end

    local function run_check(check, r)
        headers.apply(r, check.after)
        local body, status
        if check.maxBody then
            body, status = read_body(r, check.maxBody)
            if not body then
                local log_reason = status == 507 and "no-body-space" or auth_reason(status) -- 507: the disk has no room for the body
                return r:answer(status, log_reason)
            end
        end
        local ok, result = pcall(call_server, check, r, body)
        if not ok then
            ngx.log(ngx.ERR, "ExternalAuth ", check.to.upstream, " failed: ", result)
            return r:answer(500, "auth-unavailable")
        end
        local saved_response_edits = r.ext_authz
        for _, edit in ipairs(result.response_edits) do
            if is_allowed_edit(edit) then
                saved_response_edits[#saved_response_edits + 1] = edit
                if edit[2]:lower() == "set-cookie" then
                    private_response.mark(r)
                end
            end
        end
        if not result.allowed then
            return r:respond(result.status, auth_reason(result.status), result.body or "")
        end
        apply_request_changes(r, result)
    end

    function hooks.access(conf, r)
        r.ext_authz = { edit_count = 0, edit_bytes = 0 }
        -- A client could pass the checks of public.example, and send "X-Forwarded-Host: admin.example" to mislead the backend. pin_host()
        -- resets that header if it names another host of this gateway.
        r:pin_host()
        for _, check in ipairs(conf.checks) do
            if r.explaining then
                r:note_untested("server", "the authentication server " .. check.to.upstream
                    .. " must admit the request (ExternalAuth); explain does not ask it")
            elseif run_check(check, r) then
                return true
            end
        end
    end

    --- Send the backend the same path that the servers have checked. For /admin/../public, both get the normalized path /public.
    function hooks.send(_, r)
        local checked_target = target.of(r)
        if checked_target ~= get("request_uri") then
            target.send(r, checked_target)
        end
    end

    function hooks.header(_, r)
        r.response.edit(r.ext_authz or EMPTY)
    end

    return hooks
end

return _M
