--- An identity provider as the daemon pushes it (provider.Provider): verifies its tokens, and calls
-- its endpoints.
local http = require "headgate.pdk.http"
local keys = require "headgate.filter.authenticate.keys"
local rate = require "headgate.pdk.rate"
local rotation = require "headgate.filter.authenticate.rotation"
local token = require "headgate.filter.authenticate.token"
local unmapped = require("headgate.pdk.text").unmapped

local _M = { UNKNOWN_KEY = "the key of the token is unknown" }

-- A bad signature takes up to 1.3 ms, and is never cached. So an address may send 10 a second.
local FAILURES = rate.bucket(10, 1, 50)

local function build(pushed)
    pushed.usable = keys.pushed(pushed.keys)
    return pushed
end

--- @return the arguments of pdk.call, or nil and an error
local function prepare(endpoint, r, asked)
    if not endpoint then
        return nil, "the provider has no such endpoint that may be used"
    end
    local upstream = r:upstream(endpoint.to.upstream)
    if not upstream then
        return nil, endpoint.host .. " has no address that may be used"
    end
    local headers = { accept = "application/json", ["user-agent"] = "headgate" }
    for name, value in pairs(asked.headers or {}) do
        headers[name] = value
    end
    headers.host = endpoint.host
    if endpoint.internal then -- many providers build their issuer from Host and this header
        headers["x-forwarded-proto"] = "https"
    end
    local request = http.request(endpoint.to, asked.method, endpoint.target, headers)
    -- A kept connection may have been closed, and a code or a refresh token is good only once.
    request.body, request.keepalive = asked.body, nil
    request.timeout = asked.timeout or request.timeout
    r:permit(request, "own_request")
    return upstream, request
end

--- @treturn table get, verify and call
function _M.new(pdk)
    local ngx, pushed = ngx, pdk.setting(build)
    local newest = rotation.new({
        ngx = ngx, dict = ngx.shared.headgate_verdicts, now = pdk.now, call = pdk.call,
        prepare = prepare, later = pdk.later,
    })
    local self = {}

    --- @treturn table|nil nil if it was not pushed
    function self.get(name, r)
        return (pushed:get(name, r.stamp))
    end

    --- Count a failure of a client.
    -- @treturn boolean it was within the limit
    local function count(store, client)
        return rate.take(store, client, FAILURES, pdk.now())
    end

    --- @treturn boolean one of the keys has signed the token
    -- @treturn number how many were tried
    local function signed(parsed, list)
        local tried = 0
        for _, key in ipairs(list) do
            if keys.fits(key, parsed.header) then
                if keys.verify(key, parsed.header.alg, parsed.signed, parsed.signature) then
                    return true, tried
                end
                tried = tried + 1
            end
        end
        return false, tried
    end

    --- @return nothing if the signature is good, else why not and a status
    local function check_signature(provider, parsed, r, store)
        -- A client with IPv6 has a whole /64.
        local client = "jwt " .. store.namespace .. " " .. provider.keysID
            .. unmapped(r.get("binary_remote_addr")):sub(1, 8)
        if not count(store, client) then
            return "too many invalid tokens came from this address", 429
        end
        rate.give_back(store, client, FAILURES)
        local list = newest.current(provider, r)
        local valid, tried = signed(parsed, list)
        if valid then
            return
        end
        for _ = 1, tried do
            count(store, client)
        end
        if tried == 0 or not parsed.header.kid then
            local renewed = newest.renewed(provider, r)
            if renewed ~= list and signed(parsed, renewed) then
                return
            elseif not renewed[1] then
                return "the keys of the issuer are not known yet", 503
            elseif tried == 0 then
                count(store, client)
                return _M.UNKNOWN_KEY, 401
            end
        end
        return "the signature of the token is invalid", 401
    end

    --- Verify a token. It may yield. The claims come first, because they cost much less.
    -- @tparam table|nil audiences a list, of which the token must name one
    -- @tparam table conf failures: the store that counts invalid tokens; optional: the set of
    --   claims that the token may lack, or nil
    -- @return the claims; or nil, a fixed text that says why not, and a status: 401, 429 or 503
    function self.verify(provider, text, audiences, r, conf)
        local parsed, why = token.parse(text)
        why = why
            or token.refusal(parsed.claims, provider.issuer, audiences, ngx.now(), conf.optional)
        if why then
            return nil, why, 401
        end
        local status
        why, status = check_signature(provider, parsed, r, conf.failures)
        if why then
            return nil, why, status
        end
        return parsed.claims
    end

    --- Send a request to an endpoint of a provider. It yields.
    -- @tparam table asked method; optionally body, timeout (seconds), headers (by lower name)
    -- @return the answer with status, headers and body; or nil and an error
    function self.call(endpoint, r, asked)
        local upstream, request = prepare(endpoint, r, asked)
        if not upstream then
            return nil, request
        end
        local answer, err = pdk.call(upstream, request)
        r:refresh()
        if answer and not answer.body and answer.status ~= 204 then
            return nil, "the answer is incomplete, or larger than 256 KiB"
        end
        return answer, err
    end

    return self
end

return _M
