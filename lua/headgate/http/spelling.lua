--- Keeps the client's percent-encoding through a rewrite. nginx matches and rewrites the decoded
-- path, and would send "%2F" as "/" and "%3B" as ";". For many peers that is another resource (RFC
-- 3986 section 2.2).
local decode_at = require("headgate.http.text").decode_at
local encode = require("headgate.http.text").encode
local rewrite = require "headgate.http.rewrite"

local byte, char, find = string.byte, string.char, string.find
local gsub, match, sub = string.gsub, string.match, string.sub
local concat, ipairs, tonumber, tostring, type = table.concat, ipairs, tonumber, tostring, type

local _M = {}

-- Characters whose meaning changes when they are encoded. nginx encodes "#", "%" and "?" again by
-- itself.
local RESERVED = "[!$&'()*+,/:;=@%[%]]"
-- Stands for an encoded "/" while a regex runs. nginx refuses paths with this byte.
local SLASH = "\0"

--- Write decoded text as it stands in a path.
local function escape(text)
    return encode(text, "[^%w%-._~!$&'()*+,/:;=@%[%]]")
end
_M.escape = escape

local IS_RESERVED = {}
for code = 0, 255 do
    IS_RESERVED[code] = find(char(code), RESERVED) ~= nil
end

--- Has the client encoded a reserved character in the path of a target?
local function encodes_reserved(target)
    local at = target:find("%", 1, true)
    local ending = at and (target:find("?", 1, true) or #target)
    while at and at < ending do
        if IS_RESERVED[decode_at(target, at)] then
            return true
        end
        at = target:find("%", at + 1, true)
    end
    return false
end

--- Read a path as the client wrote it.
-- @tparam string target $request_uri
-- @tparam string path $uri: what nginx made of it
-- @treturn table|nil how each byte of the decoded path was written; text: that path, with encoded
--   slashes as SLASH. nil when nothing would be lost, or when nginx resolved more than this does
local function read(target, path)
    local raw = match(target, "^/[^?#]*")
    if not raw then
        return nil
    end
    local bytes, written, lost, i, n = {}, {}, false, 1, 0
    while i <= #raw do
        local c = sub(raw, i, i)
        local as = escape(c)
        if c == "%" then
            local code = tonumber(sub(raw, i + 1, i + 2), 16)
            if not code then
                return nil
            end
            c, as, i = char(code), sub(raw, i, i + 2), i + 2
            lost = lost or find(c, RESERVED) ~= nil
            c = c == "/" and SLASH or c
        end
        i = i + 1
        if c ~= "/" or bytes[n] ~= "/" then -- nginx merges slashes
            n = n + 1
            bytes[n], written[n] = c, as
        end
    end
    written.text = concat(bytes)
    local plain = gsub(written.text, "%z", "/")
    if lost and gsub(plain, "//+", "/") == path then
        return written
    end
end

--- The groups that a rewrite names, as the client wrote them.
-- @treturn table|nil nil when the regex does not match unless an encoded "/" counts as a slash
local function written_groups(parts, pattern, written, re_find)
    if not re_find(written.text, pattern, rewrite.REGEX_OPTIONS) then
        return nil
    end
    local groups = {}
    for _, part in ipairs(parts) do
        if type(part) == "number" and not groups[part] then
            local from, to = re_find(written.text, pattern, rewrite.REGEX_OPTIONS, nil, part)
            groups[part] = from and concat(written, "", from, to) or ""
        end
    end
    return groups
end

--- Put a path together from literals and groups; a "?" in a literal ends it.
local function join(parts, groups)
    local path = {}
    for i, part in ipairs(parts) do
        if type(part) == "number" then
            path[i] = groups[part] or ""
        else
            local literal = match(part, "^[^?]*")
            path[i] = escape(literal)
            if literal ~= part then
                break
            end
        end
    end
    local result = concat(path)
    return byte(result) == byte("/") and result or "/" .. result
end

--- The path that a rewrite makes, as it is to be sent.
-- @tparam table parts literals, and numbers of groups
-- @tparam table captures of the router
-- @param target text (span.lua) of $request_uri
-- @param path text of $uri
-- @tparam function re_find ngx.re.find
-- @treturn string|nil nil when nginx would write the same
function _M.keep(parts, captures, target, path, re_find)
    if not encodes_reserved(target) then
        return nil
    end
    local written = read(tostring(target), tostring(path))
    local groups = written
        and written_groups(parts, captures[rewrite.PATTERN], written, re_find)
    return groups and join(parts, groups)
end

--- The same for a Location, which nginx does not write.
function _M.write(parts, captures, target, path, re_find)
    local kept = _M.keep(parts, captures, target, path, re_find)
    if kept then
        return kept
    end
    local groups = {}
    for _, part in ipairs(parts) do
        if type(part) == "number" then
            groups[part] = escape(tostring(captures[part] or ""))
        end
    end
    return join(parts, groups)
end

return _M
