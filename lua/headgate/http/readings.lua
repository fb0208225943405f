--- Lists the ways in which backends may read a path and a host name. Each backend applies some of a
-- few transformations in its own order, and further proxies may stand before it. So the readings
-- are all results of any sequence of them. See docs/design/0026-readings-of-a-path.md.
local ffi = require "ffi"

local byte, char, find = string.byte, string.char, string.find
local gmatch, gsub = string.gmatch, string.gsub
local format, lower, match, sub = string.format, string.lower, string.match, string.sub
local concat, ipairs = table.concat, ipairs

local _M = {}

pcall(ffi.cdef, "size_t strcspn(const char *text, const char *rejected);")

local DOT = byte(".")
-- Clients choose the path, so the work for it is bounded.
local MOST_READINGS, MOST_BYTES, LONGEST_NAME = 256, 128 * 1024, 253

--- Make a step that decodes the characters of a class. Control characters stay encoded: to a
-- backend they are part of a segment, while "." and "$" of a regex treat a line feed as an end.
local function decoding(class)
    local decoded = {}
    for code = 32, 255 do
        if find(char(code), class) then
            local high, low = match(format("%02X", code), "(.)(.)")
            for _, digits in ipairs({ high .. low, lower(high) .. low, high .. lower(low) }) do
                decoded[digits], decoded[lower(digits)] = char(code), char(code)
            end
        end
    end
    return function(path) return (gsub(path, "%%(%x%x)", decoded)) end
end

local function replacing(pattern, replacement)
    return function(path) return (gsub(path, pattern, replacement)) end
end

local function ending_at(pattern)
    return function(path) return sub(path, 1, (find(path, pattern) or 0) - 1) end
end

--- Resolve "." and ".." as RFC 3986 section 5.2.4 does.
-- @tparam string ending what follows a path whose last segment was one of them
local function resolving(ending)
    return function(path)
        local kept, last = {}, nil
        for segment in gmatch(path, "/([^/]*)") do
            if segment == ".." then
                kept[#kept] = nil
            elseif segment ~= "." then
                kept[#kept + 1] = segment
            end
            last = segment
        end
        return "/" .. concat(kept, "/") .. (kept[1] and find(last, "^%.%.?$") and ending or "")
    end
end

local decode = decoding(".")
-- Clients must encode these, or commonly do, and they separate nothing. Raw readings keep them.
local decode_text = decoding("[^%w._~/\\;?#%%-]")

-- Each transformation, after a text that a path must contain to be changed by it.
local STEPS = {
    { "%", decode }, -- nginx, WSGI, PHP
    { "%", decoding("[^/]") }, -- Go's ServeMux, Spring
    { "%", decoding("[%w._~-]") }, -- RFC 3986 section 6.2.2.2
    { "%2", decoding("%.") }, -- the URL standard
    { "\\", replacing("\\", "/") }, -- the URL standard, IIS
    { ";", replacing(";[^/]*", "") }, -- servlet containers
    { "//", replacing("//+", "/") },
    { "//", replacing("^//+[^/]*/?", "/") }, -- parsers of URLs take it for a host
    { "/.", resolving("/") },
    { "/.", resolving("") }, -- Go's path.Clean
    { ";", ending_at(";") }, -- Fastify
    { "#", ending_at("#") },
    { "?", ending_at("?") }, -- after a proxy that decodes
    { "%00", ending_at("%%00") },
    { "%0", ending_at("%%0[aA]") }, -- "$" and "(.*)" of a regex
    { "%0", ending_at("%%0[dD]") },
}

--- List the readings of a request target.
-- @tparam string target as the backend gets it
-- @tparam boolean|nil raw begin with all its escapes, also those such as "%20"
-- @treturn table|nil paths, to be given to the router; nil if there are too many
function _M.of_path(target, raw)
    local written = match(target, "^/[^?]*") or "/"
    local first = raw and written or decode_text(written)
    local all, seen, bytes = { first }, { [first] = true }, #first
    for _, path in ipairs(all) do
        for _, step in ipairs(STEPS) do
            local other = find(path, step[1], 1, true) and step[2](path)
            if other and not seen[other] then
                all[#all + 1], seen[other], bytes = other, true, bytes + #other
            end
        end
        if #all > MOST_READINGS or bytes > MOST_BYTES then
            return nil
        end
    end
    return all
end

--- Has a path an escape that only its raw readings keep?
function _M.has_text_escapes(path)
    return decode_text(path) ~= path
end

--- Does some reading of a decoded path have the segment ".."?
function _M.climbs(path)
    local again = decode(decode(path)) .. "/"
    return find(again, "[/\\]%.%.[/\\;?#%%%c]") ~= nil
end

--- Has a host name only one reading? Every request for a wildcard asks, so this runs no pattern.
function _M.is_plain_name(name)
    return ffi.C.strcspn(name, "@\\?#%,;") == #name and byte(name, -1) ~= DOT
end

--- List the other readings of a host name: nginx takes names that no URL can have.
-- @tparam string name $host
-- @treturn table|nil names; nil if it is too long
-- @treturn string|nil what a backend that joins Host and target to a URL finds before the target
function _M.of_name(name)
    local names, seen = {}, { [name] = true, [""] = true }
    if #name > LONGEST_NAME then
        return nil
    end
    local decoded = lower(decode(name))
    local authority = match(decoded, "^[^\\?#]*")
    for _, text in ipairs({ decoded, match(authority, "[^@]*$"), match(decoded, "[^@,]*$") }) do
        local other = match(match(text, "^[%w._-]*"), "^(.-)%.*$")
        if not seen[other] then
            names[#names + 1], seen[other] = other, true
        end
    end
    return names, match(name, "[\\?#].*")
end

return _M
