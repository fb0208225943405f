--- Asks an authentication server about a request, as nginx's auth_request does in ingress-nginx
-- (forwardauth.Server).
local buffer = require "string.buffer"
local cache = require "headgate.filter.forwardauth.cache"
local encode = require("headgate.pdk.text").encode
local http = require "headgate.pdk.http"
local template = require "headgate.pdk.template"

local concat, gsub, head, lower = table.concat, string.gsub, http.head, string.lower

local _M = {}

local FAILED, NONE = { status = 500 }, {}
-- What describes the request comes from the gateway alone, even behind a trusted proxy. An empty
-- value removes the client's header.
local STANDARD = {
    { "X-Request-ID", "${req_id}" }, { "X-Sent-From", "nginx-ingress-controller" },
    { "X-Original-URL", "${scheme}://${http_host}${request_uri}" },
    { "X-Original-URI", "${request_uri}" }, { "X-Original-Method", "${request_method}" },
    { "X-Auth-Request-Redirect", "${request_uri}" }, { "X-Scheme", "${scheme}" },
    { "X-Real-IP", "${remote_addr}" }, { "X-Forwarded-For", "${remote_addr}" },
    { "X-Forwarded-Host", "${http_host}" }, { "CDN-Loop", "${hg_loop}" },
    { "X-Forwarded-Proto", "" }, { "X-Forwarded-Scheme", "" }, { "X-Forwarded-Port", "" },
    -- These are about the backend's resource; the server could answer 304, 412 or 416.
    { "If-Match", "" }, { "If-None-Match", "" }, { "If-Modified-Since", "" },
    { "If-Unmodified-Since", "" }, { "If-Range", "" }, { "Range", "" },
}
for _, name in ipairs(http.DESCRIBING) do
    table.insert(STANDARD, 1, { name, "" })
end
-- Variables that hold a piece of a URL already.
local ENCODED = {
    args = true, best_http_host = true, escaped_request_uri = true, host = true, http_host = true,
    is_args = true, query_string = true, request_uri = true,
}

--- Keep a value that the client chose from adding parameters to a URL.
local function in_url(value, name)
    if ENCODED[name] then
        return value
    end
    return encode(value, name == "uri" and "[^%w/._~-]" or "[%c #&;?]")
end

local function from_vouch(i)
    return function(r) return r.auth and r.auth.vouch and r.auth.vouch[i] end
end

local VOUCH_HEADERS = { "x-vouch-err", "x-vouch-failcount", "x-vouch-jwt" }
local VOUCH = {
    auth_resp_err = from_vouch(1), auth_resp_failcount = from_vouch(2),
    auth_resp_jwt = from_vouch(3),
}

--- @tparam table lists of pairs of name and template; the last pair of a name counts
-- @treturn table list of { name, write }, with dropped (the client's headers to leave out) and host
local function compile_headers(lists)
    local last, compiled = {}, {}
    for _, list in ipairs(lists) do
        for _, pair in ipairs(list) do
            last[lower(pair[1])] = pair
        end
    end
    for key, pair in pairs(last) do
        if pair[2] ~= "" and key == "host" then
            compiled.host = template.compile(pair[2])
        elseif pair[2] ~= "" then
            compiled[#compiled + 1] = { name = pair[1], write = template.writer(pair[2]) }
        end
    end
    compiled.dropped = head.names(head.NOT_PASSED, last)
    return compiled
end

-- A backend of the gateway expects this one, as it gets it with any other request.
local FOR_BACKENDS = { { "X-Forwarded-Proto", "${scheme}" } }
local TO_SERVER = compile_headers({ STANDARD })
local TO_BACKEND = compile_headers({ STANDARD, FOR_BACKENDS })

local ALWAYS_READ = { ["set-cookie"] = true, ["www-authenticate"] = true }
for _, name in ipairs(VOUCH_HEADERS) do
    ALWAYS_READ[name] = true
end

--- The headers of an answer that result_of and the cache read.
local function wanted_by(rule)
    local names = {}
    for _, list in ipairs({ rule.copied, rule.kept }) do
        for _, name in ipairs(list) do
            names[lower(name)], names[(gsub(lower(name), "_", "-"))] = true, true
        end
    end
    return http.wanted(ALWAYS_READ, names, rule.cache and cache.READS)
end

--- Prepare the pushed settings in place.
function _M.build(rule)
    rule.write_target = template.writer(rule.target, in_url, ENCODED)
    rule.wanted = wanted_by(rule)
    rule.fill_sign_in = rule.signIn and template.compile(rule.signIn, VOUCH, in_url)
    rule.write_key = rule.cache and cache.key_writer(rule.cache, rule.write_target)
    rule.sent = rule.upstream and TO_SERVER or TO_BACKEND
    if rule.headers[1] then
        local more = rule.upstream and {} or FOR_BACKENDS
        rule.sent = compile_headers({ STANDARD, more, rule.headers })
    end
    local keep = rule.keepalive
    rule.pool = keep and { size = keep[1], requests = keep[2], seconds = keep[3] / 1000 }
    rule.dashed = {}
    for i, name in ipairs(rule.copied) do
        rule.dashed[i] = gsub(lower(name), "_", "-")
    end
end

--- What is needed of an answer. It can be written as JSON.
local function result_of(rule, answer)
    local headers = answer.headers
    local result = { status = answer.status, cookies = headers["set-cookie"] }
    result.kept = rule.kept and {}
    for _, name in ipairs(rule.kept or NONE) do
        local values = headers[gsub(name, "_", "-")] or headers[name]
        result.kept[name] = values and concat(values, ", ")
    end
    if answer.status < 300 then
        result.status, result.copied = 200, {}
        for i, name in ipairs(rule.copied) do
            local values = headers[lower(name)] or headers[rule.dashed[i]]
            result.copied[i] = values and concat(values, ", ") or ""
        end
    elseif answer.status == 401 then
        result.challenges, result.vouch = headers["www-authenticate"], {}
        for i, name in ipairs(VOUCH_HEADERS) do
            result.vouch[i] = headers[name] and headers[name][1] or ""
        end
    end
    return result
end

--- @treturn table check(rule, r) gives the result: status (200, 401, 403 or 500), and perhaps
--   copied, cookies and challenges. locate(rule, r) gives the upstream of the server, or nil, error
function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local answers = cache.new(ngx.shared.headgate_verdicts, pdk.now)
    -- All requests use it, so nothing may yield while it holds something.
    local text = buffer.new()

    --- @return[1] the upstream, and the request with its target, but without its head
    -- @return[2] nil and an error
    local function locate(rule, r)
        r:refresh() -- the check of a password may have waited
        local name = rule.host or get("host")
        rule.write_target(text:reset(), r)
        local request = {
            method = rule.method, target = rule.upstream and text or text:get(), tls = rule.tls,
            host = rule.sent.host and rule.sent.host(r) or name, head = false,
            timeout = rule.timeoutMs / 1000, keepalive = rule.pool, wanted = rule.wanted,
        }
        local id, err = rule.upstream, nil
        if not id then
            id, err = pdk.builtin.own_route(name, request, r)
        end
        local upstream = id and r:upstream(id)
        if not upstream then
            return nil, err or id .. " has no endpoints"
        end
        return upstream, request
    end

    local function ask(rule, r)
        if get("hg_loop") == "" then
            return nil, "it leads back to a path that needs authentication"
        end
        local upstream, request = locate(rule, r)
        if not upstream then
            return nil, request
        end
        head.begin(request.method, request.target, request.host)
        head.pass_on(rule.sent.dropped, r.header_list(true))
        for _, header in ipairs(rule.sent) do
            header.write(text:reset(), r)
            if #text > 0 then
                head.add(header.name, text)
            end
        end
        request.head = head.finish()
        local answer, err = pdk.call(upstream, request)
        if answer and answer.status >= 300 and answer.status ~= 401 and answer.status ~= 403 then
            return nil, "it answered " .. answer.status .. " instead of 2xx, 401 or 403"
        end
        return answer, err
    end

    local function check(rule, r)
        local key = rule.write_key and rule.write_key(text:reset(), r) and pdk.sign(text)
        local result = key and answers:get(key, r.stamp)
        if result then
            return result
        end
        local answer, err = ask(rule, r)
        if not answer then
            ngx.log(ngx.ERR, "auth-url failed: ", err)
            return FAILED
        end
        result = result_of(rule, answer)
        if key then
            answers:set(key, result, cache.lifetime(rule.cache.times, answer))
        end
        return result
    end

    return { check = check, locate = locate }
end

return _M
