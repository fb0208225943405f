--- Tells the backend who the client is (forward.Filter). The backend trusts these headers, so they
-- are declared as identity headers: what a client sends under their names is removed at the entry.
local claims = require "headgate.pdk.claims"
local credentials = require "headgate.pdk.credentials"
local encode = require("headgate.pdk.text").encode
local ffi = require "ffi"
local CONTROLS = require("headgate.pdk.http").head.CONTROLS

local C, byte, gsub, ipairs = ffi.C, string.byte, string.gsub, ipairs

local _M = {}

pcall(ffi.cdef, "size_t strcspn(const char *text, const char *rejected);")

local SPACE = byte(" ")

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
    if C.strcspn(text, CONTROLS) < #text or byte(text) == SPACE or byte(text, -1) == SPACE then
        text = gsub(gsub(encode(text, "%c"), "^ ", "%%20"), " $", "%%20")
    end
    return text
end

local function nothing() end

--- Chain the work for one header behind that for others. LuaJIT compiles short loops badly.
local function add(conf, entry, name, read)
    local req = ngx.req
    local set = conf.set
    function conf.set(r)
        set(r)
        local value = not r:exempt(entry) and read(r:claims_of(entry))
        if value and value ~= "" then
            req.set_header(name, field_value(value))
        end
    end
end

function _M.new()
    local hooks = {}

    function hooks.build(conf, route)
        conf.set = nothing
        for _, entry in ipairs(conf.list) do
            for _, header in ipairs(entry.headers) do
                add(conf, entry, header[1], claims.reader(header[2], route))
                credentials.declare_identity(route, header[1]:lower(), "policy")
            end
        end
    end

    function hooks.access(conf, r)
        conf.set(r)
    end

    return hooks
end

return _M
