--- Serves ACME challenges (docs/design/acme.md). For HTTP-01, nginx responds with the tokens that the daemon has sent it.
-- For TLS-ALPN-01, nginx hands the connection over to the daemon.
local normalize_name = require("headgate.http.text").server_name
local span = require "headgate.ffi.span"
local respond = require("headgate.http.respond").send

local _M = {}

local PREFIX = "/.well-known/acme-challenge/"
-- The "." in "/.well-known", which is the second byte. Comparing this one byte rules out nearly all other paths cheaply.
local DOT = PREFIX:byte(2)
local MAX_TOKEN_BYTES = 256
-- All tokens are stored under this shared dict key as one JSON object, because there are few and they are replaced together.
-- The object maps "<hostname>/<token>" to the response body.
local TOKENS_KEY = "acme"
local ALPN_EXTENSION = 16 -- the number of the TLS extension in which a client lists its application protocols
-- The extension's value if the only protocol is acme-tls/1 (RFC 8737): the list's length (11), the name's length (10) and the name.
local ACME_PROTOCOL_LIST = "\0\11\10acme-tls/1"

--- Create the handler of PUT /v1/challenges, with which the daemon replaces the tokens.
function _M.handler(deps, http)
    return function()
        local body = http.read_body()
        if type(deps.decode(body or "")) ~= "table" then
            return http.send_error(400, "record", { message = "send a JSON object of tokens" })
        end
        local stored, err = deps.meta:safe_set(TOKENS_KEY, body)
        if not stored then
            return http.send_error(507, "memory", { message = err })
        end
        return http.send_json(200, "{}")
    end
end

--- Wrap the routing handler so that it serves known HTTP-01 tokens first. All other requests are routed as usual,
-- including requests for cert-manager's tokens.
function _M.around(route, deps)
    local ngx, get = deps.ngx, deps.get

    local function find_key_authorization(path)
        if #path > #PREFIX + MAX_TOKEN_BYTES or tostring(path:sub(1, #PREFIX)) ~= PREFIX then
            return nil
        end
        local tokens = deps.decode(deps.meta:get(TOKENS_KEY) or "{}")
        local name = get("host") or ""
        -- The substring starts at the last slash of the prefix, so the key is "<hostname>/<token>".
        local key_authorization = tokens[name .. tostring(path:sub(#PREFIX))]
        if not key_authorization or deps.is_in_other_class(name) then
            return nil
        end
        return key_authorization
    end

    return function(scheme)
        local path = get("uri", span.of)
        local key_authorization = path and path:byte(2) == DOT and find_key_authorization(path)
        if not key_authorization then
            return route(scheme)
        end
        return respond(ngx, 200, key_authorization, "text/plain")
    end
end

--- Wrap the ClientHello handler so that TLS-ALPN-01 connections go to the daemon.
-- @tparam function hand_over function(recipient), passes the client's socket to another process. The recipient "acme" is the daemon.
function _M.before_hello(next_handler, hand_over, is_in_other_class)
    local clienthello = require "ngx.ssl.clienthello"
    local extension = clienthello.get_client_hello_ext
    return function()
        if extension(ALPN_EXTENSION) == ACME_PROTOCOL_LIST then
            local name = normalize_name(clienthello.get_client_hello_server_name())
            if not is_in_other_class(name) then
                return hand_over("acme")
            end
        end
        return next_handler()
    end
end

return _M
