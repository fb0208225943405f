--- Builds the per-request headers for an HTTP/1 backend in a single variable, $hg_head. nginx.conf sends that variable as the value
-- of Host, so the text looks like "shop.example\r\nX-Request-ID: ...\r\nX-Real-IP: ..." (see joinHeaders in gateway/nginxconf).
--
-- The backend receives the same bytes as with one proxy_set_header per header. Clients cannot inject headers this way,
-- because nginx allows no line break in the variables that we copy.
local buffer = require "string.buffer"

local _M = {}

local ANY_LENGTH = 2 ^ 28 -- a length limit that no nginx variable can reach
local U, X = ("ux"):byte(1, 2)

--- Could a header be Upgrade, X-Request-ID, X-Forwarded-For or X-Forwarded-Host? A request without
-- any such header is "usual", and nginx need not search for them.
-- @tparam cdata key a lower-case header name from header_list.lua, with the fields data and len
function _M.needs_special_handling(key)
    -- For speed, compare only the first letter and the length. A false positive merely takes the slower path.
    local length, first = key.len, key.data[0]
    return first == U and length == #"upgrade" or first == X and (length == #"x-request-id"
        or length == #"x-forwarded-for" or length == #"x-forwarded-host")
end

--- Create the function that sets $hg_head for the current request.
-- @tparam table variables reads and sets nginx variables; see variable.lua
-- @tparam function list returns the request headers as a C array, and their number; see header_list.lua
-- @treturn function write(usual, r). Pass nil for `usual` if you do not know whether the request is usual (see above).
--   r is the request object of the route's filters, or nil. r.connection is true if $headgate_connection was set explicitly.
function _M.new(variables, list)
    local append, filled, set = variables.append, variables.filled, variables.set
    local out = buffer.new()

    local function add_header(prefix, variable)
        append(out:put(prefix), variable, ANY_LENGTH)
    end

    local function add_header_if_set(prefix, variable)
        if filled(variable) then
            add_header(prefix, variable)
        end
    end

    local function is_usual()
        local headers, n = list()
        for i = 0, n - 1 do
            if _M.needs_special_handling(headers[i].key) then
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
            add_header_if_set("\r\nUpgrade: ", "headgate_upgrade")
            add_header_if_set("\r\nConnection: ", "headgate_connection")
        end
        -- $hg_id is the generated ID. $headgate_request_id prefers the client's own X-Request-ID.
        add_header("\r\nX-Request-ID: ", usual and "hg_id" or "headgate_request_id")
        add_header("\r\nX-Real-IP: ", "remote_addr")
        add_header("\r\nX-Forwarded-For: ", "remote_addr")
        add_header("\r\nX-Forwarded-Host: ", "headgate_host")
        if not usual then
            add_header_if_set("\r\nX-Original-Forwarded-For: ", "http_x_forwarded_for")
            add_header_if_set("\r\nX-Original-Forwarded-Host: ", "http_x_forwarded_host")
        end
        set("hg_head", out)
    end
end

return _M
