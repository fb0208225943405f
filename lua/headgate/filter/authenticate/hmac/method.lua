--- Admits webhooks whose body is signed with HMAC-SHA256 (hmac.Conf).
local body = require "headgate.pdk.body"
local crypto = require "headgate.pdk.crypto"
local styles = require "headgate.filter.authenticate.hmac.styles"

local _M = { title = "a signature of the body" }

-- GitHub sends up to 25 MB.
local MAX_BODY = 32 * 1024 * 1024

--- @treturn boolean|nil whether one of the signatures is right; or nil and a status
local function verify(conf, signed, r)
    local sums = {}
    for i, key in ipairs(conf.decoded) do
        sums[i] = crypto.begin_hmac("sha256", key)
        sums[i]:update(signed.prefix)
    end
    local read, status = body.each(r, MAX_BODY, function(piece)
        for _, sum in ipairs(sums) do
            sum:update(piece)
        end
    end)
    local right = false
    for _, sum in ipairs(sums) do
        local wanted = sum:final()
        for _, signature in ipairs(signed.signatures) do
            right = crypto.equal(wanted, signature) or right
        end
    end
    return read and right, not read and status
end

function _M.new()
    local ngx, hooks = ngx, {}

    function hooks.build(conf)
        conf.parse = styles[conf.style] or error("unknown style of signature", 0)
        conf.decoded = {}
        for i, key in ipairs(conf.keys) do
            conf.decoded[i] = assert(ngx.decode_base64(key))
        end
    end

    --- The body is read only for a signature that could be right.
    function hooks.identify(conf, r)
        local signed = conf.parse(r)
        if signed == nil then
            return nil
        elseif not signed or not signed.signatures[1]
            or signed.time and math.abs(ngx.time() - signed.time) > conf.maxAge then
            return nil, 401
        end
        local right, status = verify(conf, signed, r)
        if right then
            return { sub = conf.issuer, iss = conf.issuer }
        end
        return nil, status or 401
    end

    function hooks.refuse(conf, _, status)
        status = status or 401
        return status, status == 401 and 'HMAC style="' .. conf.style .. '"' or nil
    end

    return hooks
end

return _M
