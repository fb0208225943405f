--- Preserves the client's percent-encoding when a path is rewritten. nginx matches and rewrites the decoded path, so it would send
-- "%2F" as "/" and "%3B" as ";". For many backends, that names a different resource (RFC 3986 section 2.2).
-- For example, rewriting "/api/(.*)" to "/$1" must turn "/api/a%2Fb" into "/a%2Fb", not into "/a/b".
-- The "spelling" of a byte is the text that the client sent for it, such as "%2F" or "/".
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
local ENCODED_SLASH = "\0"

--- Percent-encode the characters that are not allowed in a URL path.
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
    if not at then
        return false
    end
    local path_end = target:find("?", 1, true) or #target
    while at and at < path_end do
        local decoded_byte = decode_at(target, at) -- for example, 47 for "%2F"
        if IS_RESERVED[decoded_byte] then
            return true
        end
        at = target:find("%", at + 1, true)
    end
    return false
end

--- Record how the client spelled each byte of the path. For "/a%2Fb", the result is { "/", "a", "%2F", "b", text = "/a\0b" }.
-- @tparam string target $request_uri
-- @tparam string path $uri, the path as nginx has decoded it
-- @treturn table|nil nil if decoding loses nothing, or if nginx has changed more than we do here, for example by resolving ".."
local function read_spellings(target, path)
    local raw = match(target, "^/[^?#]*")
    if not raw then
        return nil
    end
    -- Decode the path byte by byte. is_lossy becomes true once a reserved character turns out to be encoded.
    local bytes, spellings = {}, {}
    local is_lossy = false
    local i = 1 -- the position in raw
    local n = 0 -- the number of decoded bytes
    while i <= #raw do
        local c = sub(raw, i, i)
        local spelling = escape(c)
        if c == "%" then
            local code = tonumber(sub(raw, i + 1, i + 2), 16)
            if not code then
                return nil
            end
            c = char(code)
            spelling = sub(raw, i, i + 2)
            i = i + 2
            is_lossy = is_lossy or find(c, RESERVED) ~= nil
            if c == "/" then
                c = ENCODED_SLASH
            end
        end
        i = i + 1
        if c ~= "/" or bytes[n] ~= "/" then -- nginx merges slashes
            n = n + 1
            bytes[n], spellings[n] = c, spelling
        end
    end
    spellings.text = concat(bytes)
    -- Use the result only if it equals nginx's path after restoring the encoded slashes ("%z" matches ENCODED_SLASH).
    local plain = gsub(spellings.text, "%z", "/")
    if is_lossy and gsub(plain, "//+", "/") == path then
        return spellings
    end
end

--- Return the regex groups that the rewrite uses, in the client's original encoding.
-- @treturn table|nil nil if the regex matches only when "%2F" is treated as a slash
local function encoded_groups(parts, pattern, spellings, re_find)
    if not re_find(spellings.text, pattern, rewrite.REGEX_OPTIONS) then
        return nil
    end
    local groups = {}
    for _, part in ipairs(parts) do
        if type(part) == "number" and not groups[part] then
            -- The last argument makes ngx.re.find return the position of that group, instead of the whole match.
            local from, to = re_find(spellings.text, pattern, rewrite.REGEX_OPTIONS, nil, part)
            -- Positions in the decoded text are also indexes into the list of spellings.
            groups[part] = from and concat(spellings, "", from, to) or ""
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

--- Return the rewritten path in the client's original encoding.
-- @tparam table parts the rewrite as literals and group numbers, such as { "/api/", 1 }
-- @tparam table captures the groups that the route's regex has captured, and the regex itself under the key rewrite.PATTERN
-- @param target $request_uri, as a string or a span (a pointer and a length with string methods, which avoids a copy)
-- @param path $uri, as a string or a span
-- @tparam function re_find ngx.re.find
-- @treturn string|nil nil if the encoding can be left to nginx
function _M.rewrite_keeping_encoding(parts, captures, target, path, re_find)
    if not encodes_reserved(target) then
        return nil
    end
    local spellings = read_spellings(tostring(target), tostring(path))
    local groups = spellings
        and encoded_groups(parts, captures[rewrite.PATTERN], spellings, re_find)
    return groups and join(parts, groups)
end

--- Like rewrite_keeping_encoding(), but always returns an encoded path. This is for a Location header, which nginx does not encode.
function _M.rewrite_for_redirect(parts, captures, target, path, re_find)
    local kept = _M.rewrite_keeping_encoding(parts, captures, target, path, re_find)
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
