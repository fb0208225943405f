--- Writes $hg_head: the value of Host, followed by the other headers for an HTTP/1 peer that differ
-- from request to request (joinHeaders in gateway/nginxconf). They are the bytes that
-- proxy_set_header would write of the same variables, and nginx lets no line break into those.
local buffer = require "string.buffer"

local _M = {}

local ANY_LENGTH = 2 ^ 28
local U, X = ("ux"):byte(1, 2)

--- Could a header be Upgrade, X-Request-ID, X-Forwarded-For or X-Forwarded-Host? A request without
-- any such header is "usual", and nginx need not search for them.
-- @tparam cdata key of header_list.lua
function _M.matters(key)
    local length, first = key.len, key.data[0]
    return first == U and length == #"upgrade" or first == X and (length == #"x-request-id"
        or length == #"x-forwarded-for" or length == #"x-forwarded-host")
end

--- @tparam table variables see variable.lua
-- @tparam function list see header_list.lua
-- @treturn function function(usual, r) for the current request. usual: nil if it is not known;
--   r: see filters.lua, or nil
function _M.new(variables, list)
    local append, filled, set = variables.append, variables.filled, variables.set
    local out = buffer.new()

    local function line(start, name)
        append(out:put(start), name, ANY_LENGTH)
    end

    local function optional(start, name)
        if filled(name) then
            line(start, name)
        end
    end

    local function is_usual()
        local headers, n = list()
        for i = 0, n - 1 do
            if _M.matters(headers[i].key) then
                return false
            end
        end
        return true
    end

    return function(usual, r)
        if usual == nil then
            usual = is_usual()
        end
        append(out:reset(), "headgate_host", ANY_LENGTH)
        if not usual or r and r.connection then
            optional("\r\nUpgrade: ", "headgate_upgrade")
            optional("\r\nConnection: ", "headgate_connection")
        end
        line("\r\nX-Request-ID: ", usual and "hg_id" or "headgate_request_id")
        line("\r\nX-Real-IP: ", "remote_addr")
        line("\r\nX-Forwarded-For: ", "remote_addr")
        line("\r\nX-Forwarded-Host: ", "headgate_host")
        if not usual then
            optional("\r\nX-Original-Forwarded-For: ", "http_x_forwarded_for")
            optional("\r\nX-Original-Forwarded-Host: ", "http_x_forwarded_host")
        end
        set("hg_head", out)
    end
end

return _M
