--- How senders of webhooks sign a request. Each style is a function of the request, which gives
-- nil if there is no signature, false if it is malformed, or else a table:
--
--   signatures  the candidates, as bytes
--   prefix      what is signed before the body
--   time        when it was signed, in seconds since 1970; nil if the style has no time
local credentials = require "headgate.pdk.credentials"

local _M = {}

-- A sender that rotates its secret signs with each.
local MAX_SIGNATURES = 8

local function from_hex(digits)
    return (digits:gsub("..", function(pair) return string.char(tonumber(pair, 16)) end))
end

local function only(r, name)
    local value, count = credentials.read(r, name)
    return value and count == 1 and value
end

local function seconds(digits)
    return digits and #digits <= 12 and digits:find("^%d+$") and tonumber(digits)
end

local function collect(text, pattern, decode)
    local signatures = {}
    for encoded in text:gmatch(pattern) do
        signatures[#signatures + 1] = #signatures < MAX_SIGNATURES and decode(encoded) or nil
    end
    return signatures
end

--- X-Hub-Signature-256: sha256=HEX
function _M.github(r)
    local header = only(r, "x-hub-signature-256")
    local digits = header and #header == #"sha256=" + 64 and header:match("^sha256=(%x+)$")
    if not digits then
        return header and false
    end
    return { signatures = { from_hex(digits) }, prefix = "" }
end

--- Stripe-Signature: t=TIME,v1=HEX,v1=HEX
function _M.stripe(r)
    local header = only(r, "stripe-signature")
    if not header then
        return header
    end
    header = "," .. header
    local time = header:match(",t=([^,]*)")
    local signatures = collect(header, ",v1=(" .. ("%x"):rep(64) .. ")", from_hex)
    return seconds(time) and { signatures = signatures, prefix = time .. ".", time = seconds(time) }
        or false
end

--- Webhook-Signature: v1,BASE64 v1,BASE64, with Webhook-Id and Webhook-Timestamp. A dot in the ID
-- would let the beginning of the body pose as the time.
_M["standard-webhooks"] = function(r)
    local header = only(r, "webhook-signature")
    if not header then
        return header
    end
    local id, time = only(r, "webhook-id"), only(r, "webhook-timestamp")
    if not id or id:find(".", 1, true) or not seconds(time) then
        return false
    end
    return {
        signatures = collect(" " .. header, " v1,(%S+)", ngx.decode_base64),
        prefix = id .. "." .. time .. ".", time = seconds(time),
    }
end

return _M
