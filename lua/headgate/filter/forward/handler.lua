--- Tells the backend who the client is (forward.Filter). The backend trusts these headers, so what
-- the client has sent under their names is removed first: also on exempt paths, where the claim is
-- absent, and before an error page is asked for.
local claims = require "headgate.pdk.claims"
local encode = require("headgate.pdk.text").encode
local headers = require "headgate.pdk.headers"

local find, gsub, ipairs = string.find, string.gsub, ipairs

local _M = {}

--- Removing a header is the check, and no path is exempt from it.
function _M.checks(conf)
    local names = {}
    for _, entry in ipairs(conf.list) do
        for _, header in ipairs(entry.headers) do
            names[#names + 1] = header[1]:lower()
        end
    end
    return unpack(names)
end

--- Percent-encode what could end a header, and the spaces at its ends, which a backend would drop:
-- "admin " is not "admin".
local function field_value(text)
    if find(text, "%c") or find(text, "^ ") or text:sub(-1) == " " then
        text = gsub(gsub(encode(text, "%c"), "^ ", "%%20"), " $", "%%20")
    end
    return text
end

function _M.new(pdk)
    local ngx, hooks = ngx, {}

    function hooks.build(conf, route)
        conf.names = {}
        for _, entry in ipairs(conf.list) do
            for _, header in ipairs(entry.headers) do
                header.read = claims.reader(header[2], route)
                conf.names[#conf.names + 1] = header[1]:lower()
            end
        end
        conf.reserved = pdk.odd_headers and headers.reserved(conf.names)
    end

    function hooks.first(conf)
        for _, name in ipairs(conf.names) do
            ngx.req.clear_header(name)
        end
        if conf.reserved then
            headers.clear_lookalikes(ngx.req, conf.reserved)
        end
    end

    function hooks.access(conf, r)
        for _, entry in ipairs(conf.list) do
            local known = not r:exempt(entry) and r:claims_of(entry)
            for _, header in ipairs(entry.headers) do
                local value = header.read(known)
                if value and value ~= "" then
                    ngx.req.set_header(header[1], field_value(value))
                end
            end
        end
    end

    return hooks
end

return _M
