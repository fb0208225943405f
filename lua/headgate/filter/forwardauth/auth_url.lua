--- Implements the auth-url annotation (forwardauth.Server in Go). Like nginx's auth_request, it sends a subrequest to an authentication
-- server, whose status decides whether the client's request `r` may pass.
--
-- The server is reached in one of two ways. Usually conf.upstream names its endpoints. If the URL points to a host that this gateway
-- serves, conf.upstream is nil, and the subrequest goes directly to the backend of that URL.
local buffer = require "string.buffer"
local cache = require "headgate.filter.forwardauth.cache"
local encode = require("headgate.pdk.text").encode
local http = require "headgate.pdk.http"
local subrequest_writer = require "headgate.filter.forwardauth.question"
local template = require "headgate.pdk.template"

local concat, gsub, lower = table.concat, string.gsub, string.lower

local _M = {}

local FAILED = { status = 500 } -- the result if the authentication server gives no decision
local EMPTY = {}
-- The values of these variables are already URL-encoded.
local URL_ENCODED_VARIABLES = {
    args = true, best_http_host = true, escaped_request_uri = true, host = true, http_host = true,
    is_args = true, query_string = true, request_uri = true,
}

--- Escape a variable's value for a URL, so that a client cannot inject query parameters.
local function escape_for_url(value, name)
    if URL_ENCODED_VARIABLES[name] then
        return value
    end
    if name == "uri" then -- $uri is a decoded path, and needs full encoding
        return encode(value, "[^%w/._~-]")
    end
    return encode(value, "[%c #&;?]") -- only the characters that would change the URL's structure
end

-- Support for the authentication server Vouch Proxy, which sends these headers with a 401. A sign-in URL can contain their values as
-- variables. For example, ${auth_resp_err} stands for the value of X-Vouch-Err.
local VOUCH_HEADERS = { "x-vouch-err", "x-vouch-failcount", "x-vouch-jwt" }

local function vouch_reader(i)
    return function(r) return r.auth and r.auth.vouch and r.auth.vouch[i] end
end

local VOUCH_VARIABLES = {
    auth_resp_err = vouch_reader(1),
    auth_resp_failcount = vouch_reader(2),
    auth_resp_jwt = vouch_reader(3),
}

local ALWAYS_NEEDED_HEADERS = { ["set-cookie"] = true, ["www-authenticate"] = true }
for _, name in ipairs(VOUCH_HEADERS) do
    ALWAYS_NEEDED_HEADERS[name] = true
end

local function needed_headers(conf)
    local names = {}
    for _, list in ipairs({ conf.copied, conf.kept }) do
        for _, name in ipairs(list) do
            -- A configured name may have "_" for "-", so accept both spellings.
            local dashed = gsub(lower(name), "_", "-")
            names[lower(name)] = true
            names[dashed] = true
        end
    end
    local read_by_cache = conf.cache and cache.NEEDED_HEADERS
    return http.wanted(ALWAYS_NEEDED_HEADERS, names, read_by_cache)
end

--- @tparam table|nil tls_server the server's address and TLS settings, if its certificate must be verified. A Lua socket cannot verify
-- against a custom CA, so the subrequest then goes through an internal proxy in nginx, which makes the TLS connection.
function _M.build(conf, tls_server)
    conf.tls_server_to_verify = tls_server
    conf.write_target = template.writer(conf.target, escape_for_url, URL_ENCODED_VARIABLES)
    -- A relayed response reaches the client with all its headers. In that case, headers_to_parse stays nil, which means all headers.
    if not conf.relays then
        conf.headers_to_parse = needed_headers(conf)
    end
    conf.fill_sign_in = conf.signIn and template.compile(conf.signIn, VOUCH_VARIABLES, escape_for_url)
    conf.write_cache_key = conf.cache and cache.key_writer(conf.cache, conf.write_target)
    local is_served_by_gateway = not conf.upstream
    conf.subrequest_headers = subrequest_writer.prepare(conf.headers, is_served_by_gateway)
    if conf.keepalive then
        local pool_size, requests_per_connection, idle_ms = unpack(conf.keepalive)
        conf.pool = { size = pool_size, requests = requests_per_connection, seconds = idle_ms / 1000 }
    end
    conf.normalized_copied_names = {}
    for i, name in ipairs(conf.copied) do
        conf.normalized_copied_names[i] = gsub(lower(name), "_", "-")
    end
end

local function response_to_result(conf, response)
    local headers = response.headers
    local result = { status = response.status, cookies = headers["set-cookie"] }
    result.kept = conf.kept and {}
    for _, name in ipairs(conf.kept or EMPTY) do
        local dashed_name = gsub(name, "_", "-")
        local values = headers[dashed_name] or headers[name]
        result.kept[name] = values and concat(values, ", ")
    end
    if response.status < 300 then
        result.status = 200
        result.copied = {}
        for i, name in ipairs(conf.copied) do
            local values = headers[lower(name)] or headers[conf.normalized_copied_names[i]]
            result.copied[i] = values and concat(values, ", ") or ""
        end
    elseif response.status == 401 then
        result.challenges = headers["www-authenticate"]
        result.vouch = {}
        for i, name in ipairs(VOUCH_HEADERS) do
            result.vouch[i] = headers[name] and headers[name][1] or ""
        end
    end
    return result
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local result_cache = cache.new(ngx.shared.headgate_verdicts, pdk.now)
    -- All requests share this buffer, so the code must not yield while it is in use.
    local scratch = buffer.new()

    local function locate(conf, r)
        -- The request may have waited, for example for a password check, while the daemon pushed a change. Switch to the newest
        -- configuration.
        r:refresh()
        local url_host = conf.host or get("host")
        conf.write_target(scratch:reset(), r)
        local target = scratch -- the URL's path and query; the buffer can be sent as it is, which saves a Lua string
        if not conf.upstream then
            target = scratch:get() -- the route lookup below needs a string
        end
        local custom_host = conf.subrequest_headers.host and conf.subrequest_headers.host(r)
        local request = {
            method = conf.method,
            target = target,
            tls = conf.tls and not conf.tls_server_to_verify, -- to verify a certificate, the internal proxy does the TLS instead
            through = conf.tls_server_to_verify,
            host = custom_host or url_host,
            head = false,
            repeatable = true,
            timeout = conf.timeoutMs / 1000,
            keepalive = conf.pool,
            wanted = conf.headers_to_parse,
            max_response_bytes = conf.relays and http.MAX_RESPONSE_BYTES,
        }
        local upstream_id = conf.upstream
        local err
        if not upstream_id then
            -- own_route changes the fields target, host and tls of `request` to what the route's backend expects.
            upstream_id, err = pdk.builtin.own_route(url_host, request, r, conf.class)
        end
        local upstream = upstream_id and r:upstream(upstream_id)
        if not upstream then
            return nil, err or upstream_id .. " has no endpoints"
        end
        return upstream, request
    end

    local function call_server(conf, r)
        -- A subrequest may come back to this gateway, and cause another subrequest. The CDN-Loop header counts the passes through headgate.
        -- After five of them, nginx sets $hg_loop to "".
        if get("hg_loop") == "" then
            return nil, "it leads back to a path that needs authentication"
        end
        local upstream, request_or_error = locate(conf, r)
        if not upstream then
            return nil, request_or_error
        end
        local request = request_or_error
        request.head = subrequest_writer.head(conf.subrequest_headers, request, upstream, r)
        r:permit(request, "check")
        local response, err = pdk.call(upstream, request)
        if not response then
            return nil, err
        end
        local status = response.status
        local is_decision = status < 300 or status == 401 or status == 403 or (conf.relays and status < 500)
        if not is_decision then
            return nil, "it answered " .. status .. " instead of 2xx, 401 or 403"
        end
        return response, err
    end

    local function check(conf, r)
        local cache_key
        local cacheable = conf.write_cache_key and conf.write_cache_key(scratch:reset(), r)
        if cacheable then
            cache_key = pdk.sign(scratch) -- a keyed hash, because the buffer contains credentials
        end
        local cached = cache_key and result_cache:get(cache_key, r.stamp)
        if cached then
            return cached
        end
        local response, err = call_server(conf, r)
        if not response then
            ngx.log(ngx.ERR, "auth-url failed: ", err)
            return FAILED
        end
        local result = response_to_result(conf, response)
        if conf.relays and response.status >= 300 then
            result.refusal = response
        end
        if cache_key then
            result_cache:set(cache_key, result, cache.lifetime(conf.cache.times, response))
        end
        return result
    end

    return { check = check, locate = locate }
end

return _M
