--- Implements the auth-url annotation (forwardauth.Server in Go). Like nginx's auth_request, it sends a subrequest to an authentication
-- server, whose status decides whether the client's request `r` may pass.
--
-- Important fields of `conf`:
--   upstream  the ID of the server's upstream; nil if the URL points to a route of this gateway
--   target    the template for the path and query of the URL
--   signIn    the template for the URL of the sign-in page
--   copied    the response headers that are passed on to the backend
--   kept      the response headers that configuration snippets read with auth_request_set
--   relays    true if the server's rejections, including redirects, are passed on to the client
local buffer = require "string.buffer"
local cache = require "headgate.filter.forwardauth.cache"
local encode = require("headgate.pdk.text").encode
local http = require "headgate.pdk.http"
local subrequest = require "headgate.filter.forwardauth.question"
local template = require "headgate.pdk.template"

local concat, gsub, lower = table.concat, string.gsub, string.lower

local _M = {}

local FAILED = { status = 500 }
local EMPTY = {}
-- The values of these variables are already URL-encoded.
local ENCODED = {
    args = true, best_http_host = true, escaped_request_uri = true, host = true, http_host = true,
    is_args = true, query_string = true, request_uri = true,
}

--- Escape a variable's value for a URL, so that a client cannot inject query parameters.
local function escape_for_url(value, name)
    if ENCODED[name] then
        return value
    end
    if name == "uri" then -- $uri is a decoded path, and needs full encoding
        return encode(value, "[^%w/._~-]")
    end
    return encode(value, "[%c #&;?]") -- only the characters that would change the URL's structure
end

-- Vouch Proxy sends the three VOUCH_HEADERS with a 401, and its sign-in URL uses them as variables. Return a function that reads
-- the i-th of them from r.auth, where the filter's handler stores the result of check().
local function vouch_reader(i)
    return function(r) return r.auth and r.auth.vouch and r.auth.vouch[i] end
end

local VOUCH_HEADERS = { "x-vouch-err", "x-vouch-failcount", "x-vouch-jwt" }
local VOUCH_VARIABLES = {
    auth_resp_err = vouch_reader(1), auth_resp_failcount = vouch_reader(2),
    auth_resp_jwt = vouch_reader(3),
}

local ALWAYS_READ = { ["set-cookie"] = true, ["www-authenticate"] = true }
for _, name in ipairs(VOUCH_HEADERS) do
    ALWAYS_READ[name] = true
end

--- Return the set of response headers that result_of and the cache need.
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
    local read_by_cache = conf.cache and cache.READS
    return http.wanted(ALWAYS_READ, names, read_by_cache) -- merges the sets
end

--- Compile the settings in place.
-- @tparam table|nil verified_target set if the server's TLS certificate must be verified. The subrequest then goes through nginx,
-- which makes the TLS connection to this target (call.Target in Go).
function _M.build(conf, verified_target)
    conf.through = verified_target
    -- write_target(buffer, r) appends the URL's path and query to a buffer, with the variables of request r filled in.
    conf.write_target = template.writer(conf.target, escape_for_url, ENCODED)
    if not conf.relays then -- a relayed rejection needs all headers
        conf.wanted = needed_headers(conf) -- the response headers to parse
    end
    conf.fill_sign_in = conf.signIn and template.compile(conf.signIn, VOUCH_VARIABLES, escape_for_url)
    conf.write_key = conf.cache and cache.key_writer(conf.cache, conf.write_target)
    local is_own_route = not conf.upstream
    conf.subrequest_headers = subrequest.prepare(conf.headers, is_own_route)
    local keepalive = conf.keepalive -- { pool size, requests per connection, idle milliseconds }
    conf.pool = keepalive and { size = keepalive[1], requests = keepalive[2], seconds = keepalive[3] / 1000 }
    -- `dashed` has the names of `copied` in lower case, with "-" for "_".
    conf.dashed = {}
    for i, name in ipairs(conf.copied) do
        conf.dashed[i] = gsub(lower(name), "_", "-")
    end
end

--- Reduce the server's response to a result that can be cached as JSON. response.headers maps lower-case names to lists of values.
-- For example, with conf.copied = { "X-User" }, a 204 with "X-User: ann" gives { status = 200, copied = { "ann" } }.
local function result_of(conf, response)
    local headers = response.headers
    local result = { status = response.status, cookies = headers["set-cookie"] }
    result.kept = conf.kept and {}
    for _, name in ipairs(conf.kept or EMPTY) do
        local values = headers[gsub(name, "_", "-")] or headers[name]
        result.kept[name] = values and concat(values, ", ")
    end
    if response.status < 300 then
        result.status = 200
        result.copied = {}
        for i, name in ipairs(conf.copied) do
            local values = headers[lower(name)] or headers[conf.dashed[i]]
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

--- @treturn table two functions:
--   check(conf, r): returns a result with `status` (200, 401, 403 or 500), and optionally `copied`, `cookies` and `challenges`.
--     With conf.relays, the status can be any from 300 to 499, and `refusal` holds the whole response.
--   locate(conf, r): returns the server's upstream, or nil and an error
function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local results = cache.new(ngx.shared.headgate_verdicts, pdk.now)
    -- All requests share this buffer, so the code must not yield while it is in use.
    local scratch = buffer.new()

    --- Find the server. If it has no upstream of its own, the URL points to a route of this gateway.
    -- @return[1] the upstream, and the subrequest without its headers
    -- @return[2] nil and an error
    local function locate(conf, r)
        r:refresh() -- the configuration may have changed while a password check was waiting
        local name = conf.host or get("host")
        conf.write_target(scratch:reset(), r)
        local request = {
            method = conf.method,
            target = conf.upstream and scratch or scratch:get(), -- a route lookup needs a real string
            tls = conf.tls and not conf.through, -- with `through`, nginx makes the verified TLS connection
            through = conf.through,
            host = conf.subrequest_headers.host and conf.subrequest_headers.host(r) or name, -- a configured Host header wins
            head = false, -- the request line and headers, which call_server fills in
            timeout = conf.timeoutMs / 1000,
            keepalive = conf.pool,
            wanted = conf.wanted,
            max_answer = conf.relays and http.MAX_ANSWER, -- the size limit for a response body that is passed on
        }
        local id = conf.upstream
        local err
        if not id then
            -- Find the gateway's own route for the URL, in this ingress class, and call its backend directly.
            id, err = pdk.builtin.own_route(name, request, r, conf.class)
        end
        local upstream = id and r:upstream(id)
        if not upstream then
            return nil, err or id .. " has no endpoints"
        end
        return upstream, request
    end

    local function call_server(conf, r)
        if get("hg_loop") == "" then -- $hg_loop is empty if CDN-Loop shows that the request is in a loop
            return nil, "it leads back to a path that needs authentication"
        end
        local upstream, request_or_error = locate(conf, r)
        if not upstream then
            return nil, request_or_error
        end
        local request = request_or_error
        request.head = subrequest.head(conf.subrequest_headers, request, r)
        r:permit(request, "check") -- pdk.call sends only requests with a declared purpose
        local response, err = pdk.call(upstream, request)
        local status = response and response.status or 0
        -- 2xx, 401 and 403 are decisions, and with conf.relays so is any status below 500. Everything else is a server failure.
        local lowest_failure = conf.relays and 500 or 300
        if status >= lowest_failure and status ~= 401 and status ~= 403 then
            return nil, "it answered " .. status .. " instead of 2xx, 401 or 403"
        end
        return response, err
    end

    local function check(conf, r)
        -- The cache key is a keyed hash of the text that write_key puts into the buffer. There is no key if the request is uncacheable.
        local key, result
        local cacheable = conf.write_key and conf.write_key(scratch:reset(), r)
        if cacheable then
            key = pdk.sign(scratch)
            result = key and results:get(key, r.stamp) -- r.stamp is the configuration's version
        end
        if result then
            return result
        end
        local response, err = call_server(conf, r)
        if not response then
            ngx.log(ngx.ERR, "auth-url failed: ", err)
            return FAILED
        end
        result = result_of(conf, response)
        if conf.relays and response.status >= 300 then
            result.refusal = response
        end
        if key then
            results:set(key, result, cache.lifetime(conf.cache.times, response))
        end
        return result
    end

    return { check = check, locate = locate }
end

return _M
