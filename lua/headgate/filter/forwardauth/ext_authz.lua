--- Implements the Gateway API's ExternalAuth filter with Envoy's ext_authz protocols (forwardauth.Filter in Go). Each `check` describes
-- one authorization server that must allow the request `r`. If a server fails, the client gets a 500.
--
-- An "edit" is a header change: { "set", "add" or "remove", name, value }. The route has its own edits, from its
-- RequestHeaderModifier filter, in route.steps.request_headers. check.after says how many of them are applied before the server is
-- called. check.to describes how to reach the server.
--
-- The proxy calls hooks.access to decide about a request, hooks.send just before the request goes to the backend, and hooks.header for
-- the response. A hook returns true if it has responded itself, as r:answer (an error page) and r:respond (a given body) do.
--
-- The modules for HTTP and gRPC each have two functions:
--   request(check, r, original)  converts the client's method, target, headers and body into the request for the server
--   result(check, response)      raises an error, or returns a table whose `response` lists edits for the client's response.
--                                If the request is allowed, it also has admitted, request (edits) and query.
--                                Otherwise it has status and body.
local auth_reason = require "headgate.pdk.auth_reason"
local read_body = require("headgate.pdk.body").whole
local credentials = require "headgate.pdk.credentials"
local over_grpc = require "headgate.filter.forwardauth.ext_authz_grpc"
local headers = require "headgate.pdk.headers"
local over_http = require "headgate.filter.forwardauth.ext_authz_http"
local http = require "headgate.pdk.http"
local target = require "headgate.pdk.target"

local _M = {}

local EMPTY = {}
local ACTION, NAME, VALUE = 1, 2, 3 -- the positions in an edit
-- These limits apply to all servers of one request together. They bound the CPU time, because each edit scans all headers and may copy
-- one.
local MAX_EDITS, MAX_EDIT_BYTES = 256, 64 * 1024

--- Like assert, without the name of this file in the message.
local function must(value, err)
    return value or error(err, 0)
end

--- Report whether a server may make an edit. It may not change headers that control framing or routing.
local function is_allowed_edit(edit)
    local key = edit[NAME]:lower()
    local is_valid_name = key:find("^[%w!#$%%&'*+.^_`|~-]+$")
    return is_valid_name and not http.head.NOT_PASSED[key] and key ~= "cdn-loop"
end

--- Raise an error if the edits exceed the limits, or if a value could inject another header.
-- @tparam table used the request's running totals of edits and bytes
local function validate_edits(edits, used)
    for _, edit in ipairs(edits) do
        used.edits = used.edits + 1
        used.bytes = used.bytes + #edit[NAME] + #edit[VALUE]
        must(used.edits <= MAX_EDITS and used.bytes <= MAX_EDIT_BYTES,
            "it changes more than 256 headers or 64 KiB")
        must(not edit[VALUE]:find("[%z\r\n]"), "the value of a header has a line break or NUL")
    end
end

--- Return the edits that copy the headers of a server's rejection to the client's response. This function may raise an error.
function _M.rejection_header_edits(response)
    local all = over_http.result(nil, response).response -- `check` is nil, because result() does not read it for a rejection
    local edits = {}
    validate_edits(all, { edits = 0, bytes = 0 })
    for _, edit in ipairs(all) do
        if is_allowed_edit(edit) then
            edits[#edits + 1] = edit
        end
    end
    return edits
end

--- Return the request's headers for the server. Headers that describe the original request, such as X-Forwarded-Host, are trusted by
-- the server. So their values come only from the gateway or the route's header edits, never from the client.
local function sanitized_headers(check, r)
    local get = r.get -- reads an nginx variable
    local all = headers.all(r)
    local overrides = { host = r:authority(), ["x-forwarded-host"] = r:authority() }
    for _, name in ipairs(http.DESCRIBING) do -- the headers that describe the original request
        overrides[name] = false -- false removes the header
    end
    -- Behind a trusted proxy, the port may come from a request header. Drop it unless it is the port that the gateway itself determined.
    if r.listener == "forwarded" and get("headgate_port") ~= get("headgate_own_port") then
        overrides["x-forwarded-port"] = false
    end
    -- The route's own edits of these headers take precedence.
    for i = 1, check.after do
        local edit = r.route.steps.request_headers.edits[i]
        local key = edit[NAME]:lower()
        if overrides[key] ~= nil then
            if edit[ACTION] == "remove" then
                overrides[key] = false
            else
                overrides[key] = edit[VALUE]
            end
        end
    end
    for name, value in pairs(overrides) do
        all[name] = value or nil
    end
    return all
end

-- Return the headers that the server receives: Host and the headers in check.headers, or all if that list is empty.
local function headers_for(check, r)
    local all = sanitized_headers(check, r)
    if not check.headers[1] then
        return all
    end
    local chosen = { host = all.host }
    for _, name in ipairs(check.headers) do
        chosen[name] = all[name]
    end
    return chosen
end

--- Set and remove query parameters of the request.
-- @tparam table changes new values by name; false removes a parameter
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

--- Return one fingerprint for each server, so that the router can compare the protection of two routes. It includes the route's header
-- edits if the server sees their result. `describe` serializes a table as a string.
function _M.checks(conf, route, describe)
    local fingerprints = {}
    for i, check in ipairs(conf.checks) do
        local edits = check.after > 0 and route.steps.request_headers or EMPTY
        fingerprints[i] = describe(check) .. (edits.id or "")
    end
    return unpack(fingerprints)
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local hooks = {}

    -- Ask one server, and return its validated result. Any failure raises an error.
    local function call_server(check, r, body)
        r:refresh() -- the configuration may have changed during an earlier check
        local upstream = must(r:upstream(check.to.upstream), "it has no endpoints")
        -- $hg_loop is the next CDN-Loop header. It is empty if the request has passed through headgate too often.
        must(get("hg_loop") ~= "", "it leads back to the gateway")
        local protocol = check.grpc and over_grpc or over_http
        -- target.of returns the normalized path and query. check.path, if set, changes the path for the server.
        local subrequest = protocol.request(check, r, {
            method = ngx.req.get_method(), target = target.of(r, check.path), body = body,
            headers = headers_for(check, r),
        })
        -- Only a server outside the cluster could lead back to a gateway, so only such a server gets CDN-Loop.
        subrequest.headers["cdn-loop"] = upstream.outside and get("hg_loop") or nil
        local request = http.request(check.to, subrequest.method, subrequest.target, subrequest.headers)
        request.body = subrequest.body
        request.repeatable = true -- safe to send again despite a body
        r:permit(request, "check") -- pdk.call sends only requests with a declared purpose
        local response = must(pdk.call(upstream, request))
        -- Calls with HTTP/2 or verified TLS use an nginx proxy location instead of a Lua socket (request.through). nginx never
        -- retries a POST, so retry once here.
        if request.through and response.status == 502 then
            response = must(pdk.call(upstream, request))
        end
        local result = protocol.result(check, response)
        validate_edits(result.request or EMPTY, r.ext_authz)
        validate_edits(result.response, r.ext_authz)
        return result
    end

    local function apply_request_changes(r, result)
        for _, edit in ipairs(result.request) do
            -- The server may not overwrite a header in which an earlier policy has put a verified identity.
            if is_allowed_edit(edit) and not credentials.holds_identity(r, edit[NAME]:lower()) then
                headers.change(r, edit[ACTION], edit[NAME], edit[VALUE])
            end
        end
        if result.query then
            change_query(r, result.query)
        end
    end

    --- Ask one server, and either reject the request or apply the server's changes to it.
    -- @treturn boolean|nil true if the request was rejected, and the response has been sent
    local function run_check(check, r)
        headers.apply(r, check.after)
        local body, status
        if check.maxBody then -- the server also wants the request body
            body, status = read_body(r, check.maxBody)
            if not body then
                -- 507 means that the disk has no room for the body. The second argument is the failure reason for the logs.
                return r:answer(status, status == 507 and "no-body-space" or auth_reason(status))
            end
        end
        local ok, result = pcall(call_server, check, r, body)
        if not ok then
            ngx.log(ngx.ERR, "ExternalAuth ", check.to.upstream, " failed: ", result)
            return r:answer(500, "auth-unavailable")
        end
        for _, edit in ipairs(result.response) do
            if is_allowed_edit(edit) then
                r.ext_authz[#r.ext_authz + 1] = edit
            end
        end
        if not result.admitted then
            return r:respond(result.status, auth_reason(result.status), result.body or "")
        end
        apply_request_changes(r, result)
    end

    function hooks.access(conf, r)
        -- This table has two uses. Its named fields are the running totals for validate_edits, and its list elements are the edits
        -- that hooks.header applies to the response.
        r.ext_authz = { edits = 0, bytes = 0 }
        r:pin_host() -- keep X-Forwarded-Host from naming another host of this gateway
        for _, check in ipairs(conf.checks) do
            if r.explaining then -- a dry run by `headgate explain`
                r:note("the authentication server " .. check.to.upstream
                    .. " must admit the request (ExternalAuth); explain does not ask it")
            elseif run_check(check, r) then
                return true
            end
        end
    end

    --- The backend must receive the normalized path that was checked, not the original path with dot segments.
    function hooks.send(_, r)
        local checked = target.of(r)
        if checked ~= get("request_uri") then
            target.send(r, checked)
        end
    end

    function hooks.header(_, r)
        r.response.edit(r.ext_authz or EMPTY)
    end

    return hooks
end

return _M
