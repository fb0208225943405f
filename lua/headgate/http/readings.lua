--- Lists the "readings" of a path or hostname, which are all the ways in which a backend might interpret it. For example, a servlet
-- container reads /public/..;/admin as /admin. Access control must consider every reading, or clients could bypass it.
--
-- Each backend applies some of a few normalizations, in its own order, and more proxies may sit in front of it. So we compute
-- the results of all possible sequences of normalizations. See design page 0026 in docs/design.
local ffi = require "ffi"

local byte, char, find = string.byte, string.char, string.find
local gmatch, gsub = string.gmatch, string.gsub
local format, lower, match, sub = string.format, string.lower, string.match, string.sub
local concat, ipairs = table.concat, ipairs

local _M = {}

pcall(ffi.cdef, "size_t strcspn(const char *text, const char *rejected);")

local DOT = byte(".")
-- Clients control the path, so these limits bound the work per request.
local MAX_READINGS = 256
local MAX_TOTAL_BYTES = 128 * 1024
local MAX_NAME_LENGTH = 253

--- Return a function that percent-decodes only the characters that match a Lua character class. Control characters stay encoded.
-- A backend treats them as part of a segment, but "." and "$" in a route's regex would treat a line feed as the end of the path.
local function percent_decoder(class)
    local decoded = {} -- maps two hex digits to their character, such as "2F" to "/"; gsub leaves all other escapes unchanged
    for code = 32, 255 do
        if find(char(code), class) then
            local high, low = match(format("%02X", code), "(.)(.)")
            -- Accept every combination of upper and lower case in the two digits.
            for _, digits in ipairs({ high .. low, lower(high) .. low, high .. lower(low) }) do
                decoded[digits] = char(code)
                decoded[lower(digits)] = char(code)
            end
        end
    end
    return function(path) return (gsub(path, "%%(%x%x)", decoded)) end
end

local function replacer(pattern, replacement)
    return function(path) return (gsub(path, pattern, replacement)) end
end

-- Return a function that cuts a path before the first match. Without a match, the end index is -1, which keeps the whole path.
local function truncate_at(pattern)
    return function(path) return sub(path, 1, (find(path, pattern) or 0) - 1) end
end

--- Return a function that resolves "." and ".." as RFC 3986 section 5.2.4 does.
-- @tparam string ending is appended if the last segment was "." or ".."; either "/" or ""
local function dot_segment_resolver(ending)
    return function(path)
        local kept = {}
        local last
        for segment in gmatch(path, "/([^/]*)") do
            if segment == ".." then
                kept[#kept] = nil
            elseif segment ~= "." then
                kept[#kept + 1] = segment
            end
            last = segment
        end
        local needs_ending = #kept > 0 and (last == "." or last == "..")
        return "/" .. concat(kept, "/") .. (needs_ending and ending or "")
    end
end

local decode = percent_decoder(".") -- the class "." matches every character
-- Decodes the harmless escapes: characters that clients normally encode and that cannot change a path's structure, such as the space.
-- The class excludes the unreserved characters (letters, digits and ._~-) and the delimiters / \ ; ? # %.
local decode_text = percent_decoder("[^%w._~/\\;?#%%-]")

-- Each step is { trigger, normalization }. The normalization runs only if the path contains the trigger.
-- The comments name software that behaves this way.
local STEPS = {
    { "%", decode }, -- nginx, WSGI, PHP
    { "%", percent_decoder("[^/]") }, -- Go's ServeMux, Spring
    { "%", percent_decoder("[%w._~-]") }, -- RFC 3986 section 6.2.2.2
    { "%2", percent_decoder("%.") }, -- the URL standard
    { "\\", replacer("\\", "/") }, -- the URL standard, IIS
    { ";", replacer(";[^/]*", "") }, -- servlet containers
    { "//", replacer("//+", "/") },
    { "//", replacer("^//+[^/]*/?", "/") }, -- URL parsers read //name as a host
    { "/.", dot_segment_resolver("/") },
    { "/.", dot_segment_resolver("") }, -- Go's path.Clean
    { ";", truncate_at(";") }, -- Fastify
    { "#", truncate_at("#") },
    { "?", truncate_at("?") }, -- after a proxy that decodes
    { "%00", truncate_at("%%00") }, -- C strings end at a zero byte
    { "%0", truncate_at("%%0[aA]") }, -- a regex whose "$" or "(.*)" stops at a line feed
    { "%0", truncate_at("%%0[dD]") }, -- the same for a carriage return
}

--- List the readings of a request target.
-- @tparam string target as the backend gets it
-- @tparam boolean|nil raw if true, do not first decode harmless escapes such as "%20"
-- @treturn table|nil paths, to be given to the router; nil if there are too many
function _M.of_path(target, raw)
    local sent_path = match(target, "^/[^?]*") or "/"
    local first = raw and sent_path or decode_text(sent_path)
    local readings = { first }
    local seen = { [first] = true }
    local bytes = #first
    -- The list grows while we iterate, so each new reading is normalized further.
    for _, path in ipairs(readings) do
        for _, step in ipairs(STEPS) do
            local trigger, normalize = step[1], step[2]
            local other = find(path, trigger, 1, true) and normalize(path)
            if other and not seen[other] then
                readings[#readings + 1] = other
                seen[other] = true
                bytes = bytes + #other
            end
        end
        if #readings > MAX_READINGS or bytes > MAX_TOTAL_BYTES then
            return nil
        end
    end
    return readings
end

--- Report whether a path has a harmless escape such as "%20", so that the argument `raw` of of_path() makes a difference.
function _M.has_text_escapes(path)
    return decode_text(path) ~= path
end

--- Report whether some reading of a decoded path has the segment "..". The path is decoded twice more, as further proxies or the
-- backend might do. Any delimiter that a backend may recognize ends the segment.
function _M.has_parent_segment(path)
    local decoded = decode(decode(path)) .. "/"
    -- Look for a slash or backslash, then "..", and then one of / \ ; ? # % or a control character.
    return find(decoded, "[/\\]%.%.[/\\;?#%%%c]") ~= nil
end

--- Report whether a hostname has only one reading. This runs for every request to a wildcard host, so it avoids Lua patterns.
function _M.is_plain_name(name)
    -- strcspn returns the number of bytes before the first of these delimiters.
    local has_no_delimiter = ffi.C.strcspn(name, "@\\?#%,;") == #name
    return has_no_delimiter and byte(name, -1) ~= DOT
end

--- List the other readings of a hostname. nginx accepts names that are invalid in a URL, such as "a@b.example".
-- @tparam string name $host
-- @treturn table|nil names; nil if the hostname is too long
-- @treturn string|nil the part from the first "\", "?" or "#". A backend that joins Host and target reads it as part of the target.
function _M.of_name(name)
    local names = {}
    local seen = { [name] = true, [""] = true }
    if #name > MAX_NAME_LENGTH then
        return nil
    end
    local decoded = lower(decode(name))
    local authority = match(decoded, "^[^\\?#]*")
    -- A backend may read the name from its start, after the user info of a URL ("a@b"), or as the last item of a list ("a,b").
    for _, text in ipairs({ decoded, match(authority, "[^@]*$"), match(decoded, "[^@,]*$") }) do
        local valid_start = match(text, "^[%w._-]*")
        local other = match(valid_start, "^(.-)%.*$") -- without trailing dots
        if not seen[other] then
            names[#names + 1] = other
            seen[other] = true
        end
    end
    return names, match(name, "[\\?#].*")
end

return _M
