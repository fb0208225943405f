--- The API key authentication method (apikey.Conf in Go). The keys come from a Kubernetes Secret, and each belongs to a named consumer.
-- The consumer becomes the `sub` claim of the request `r`. docs/internals/pdk.md describes the hooks.
local clone = require "table.clone"
local consumers = require "headgate.filter.authenticate.apikey.consumers"
local credentials = require "headgate.pdk.credentials"
local crypto = require "headgate.pdk.crypto"

local _M = { title = "an API key" }

local MAX_CACHED = 4096
local NO_KEY = ""
local BEARER = "bearer "
local SPACE = string.byte(" ")

-- The most recent digest is cached, so a route with several Secrets hashes a request's key only once.
local last_request, last_header, last_value, last_digest

--- Hash the API key of a request.
-- @treturn string|false the SHA-256; NO_KEY if no key was sent; false if the header was sent twice
local function key_digest(conf, r)
    local value, header_count = credentials.read(r, conf.header_name)
    if r ~= last_request or conf.header_name ~= last_header or value ~= last_value then
        local key = value
        if key and conf.bearer then
            -- Strip the "Bearer " prefix and any further spaces. A header with another scheme carries no API key.
            if key:sub(1, #BEARER):lower() == BEARER then
                key = key:sub(#BEARER + 1)
                if key:byte() == SPACE then
                    key = key:match("^ +(.*)")
                end
            else
                key = nil
            end
        end
        if header_count > 1 then
            last_digest = false
        elseif not key or key == "" then
            last_digest = NO_KEY
        else
            last_digest = crypto.digest("sha256", key) or NO_KEY
        end
        last_request = r
        last_header = conf.header_name
        last_value = value
    end
    return last_digest
end

function _M.new(pdk)
    -- The daemon pushes the digests of a Secret's keys to nginx in shards, called pages. conf.pages lists their names, and
    -- pages:get(name, stamp) returns a page.
    local pages = pdk.setting(consumers.build)
    -- `early` allows the router's fast path. `remembers` declares that requests with the same key get the same claims table.
    local hooks = { early = function() return true end, remembers = true }
    -- cache[conf][digest] holds the claims of a valid key. It is valid until the daemon pushes new configuration, which changes r.stamp.
    local cache, count, cache_stamp = {}, 0, nil

    -- Find and cache the claims for a digest, or return nil and a status. The keys are sharded into pages by the digest's first byte.
    local function look_up(conf, digest, r)
        local page_index = digest:byte() % #conf.pages + 1
        local page = pages:get(conf.pages[page_index], r.stamp)
        local name = page and consumers.find(page, digest)
        if not name then
            -- 401 means that the key is unknown, and 503 that the page has not been loaded.
            return nil, page and 401 or 503
        end
        -- Start with an empty cache if it is full or outdated.
        if count == MAX_CACHED or r.stamp ~= cache_stamp then
            cache = {}
            count = 0
            cache_stamp = r.stamp
        end
        local claims = clone(conf.template)
        claims.sub = name
        cache[conf] = cache[conf] or {}
        cache[conf][digest] = claims
        count = count + 1
        return claims
    end

    -- Return the consumer's claims; nil if the request has no API key; or nil and an HTTP status.
    local function find_consumer(conf, r)
        local digest = key_digest(conf, r)
        if digest == NO_KEY then
            return nil
        elseif not digest then
            return nil, 401
        end
        local claims = r.stamp == cache_stamp and cache[conf] and cache[conf][digest]
        if claims then
            return claims
        end
        return look_up(conf, digest, r)
    end

    -- Prepare the configuration once. entry.policy is the name of the EdgePolicy, and `owner` says where the policy is attached,
    -- for example to the Gateway or to the route.
    function hooks.build(conf, route, entry, owner)
        -- The template holds the claims that all consumers share. conf.claims is a list of { name, value } pairs.
        conf.template = { sub = "", iss = conf.issuer }
        for _, pair in ipairs(conf.claims or {}) do
            conf.template[pair[1]] = pair[2]
        end
        -- conf.from is the name of the header that carries the API key.
        conf.header_name = conf.from:lower()
        conf.bearer = conf.header_name == "authorization"
        conf.challenge = conf.bearer and "Bearer" or 'APIKey header="' .. conf.from .. '"'
        -- Declaring the header as a credential hides it from the backend.
        credentials.declare_credential(route, conf.header_name, {
            id = entry.policy, owner = owner,
            -- Authorization may be meant for the backend, so it is hidden only if it holds one of these keys. If the keys are not
            -- loaded (503), hide it to be safe.
            recognizes = conf.bearer and function(r)
                local claims, status = find_consumer(conf, r)
                return claims or status == 503
            end,
        })
    end

    -- Authenticate a request. The results are those of find_consumer.
    function hooks.identify(conf, r)
        local claims, status = find_consumer(conf, r)
        if claims then
            -- Hide the key again, in case an nginx configuration snippet has set the header since the request arrived.
            credentials.withhold(r, conf.header_name)
        end
        return claims, status
    end

    -- Return the status and the WWW-Authenticate challenge for a rejected request. `status` comes from `identify`.
    function hooks.refuse(conf, _, status)
        if status == 503 then
            return status, nil
        end
        return status or 401, conf.challenge
    end

    return hooks
end

return _M
