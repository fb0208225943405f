--- Analyzes a PCRE pattern, so that regex_time.lua can limit the time of a match. PCRE's own match limit is not enough: it counts
-- steps, but one step may scan the whole subject, and the count restarts at each starting position.
--
-- This module counts the pattern's repeats, and inserts callouts, at which PCRE calls back so that we can check the clock.
-- A repeat is an item with the quantifier *, + or {n,m}, such as ".*". A plain item, such as "a" or "[0-9]", has no quantifier.
-- It parses only common syntax. It gives up on recursion, Unicode properties, \Q quoting and verbs, because it would have to guess
-- their cost or the meaning of the rest of the pattern.
local concat, max = table.concat, math.max
local find, match, sub = string.find, string.match, string.sub

local _M = {}

local CALLOUT = "(?C)"
-- When a repeat backtracks, it retries the following items at each byte. So we insert a callout after at most this many plain items.
local MAX_PLAIN_ITEMS = 64

-- The following lists hold Lua patterns that recognize pieces of PCRE syntax. If a Lua pattern has a capture, only the captured text
-- is consumed, and the rest serves as a lookahead.
local GROUP_OPENINGS = {
    "^%(%?[=!>]", -- lookahead or atomic: (?= (?! (?>
    "^%(%?<[=!]", -- lookbehind: (?<= (?<!
    "^%(%?P?<[%w_]+>", -- named: (?<name>
    "^%(%?[-ims]*:", -- non-capturing: (?: (?i:
    "^(%()[^?*]", -- a plain "("
}
-- A back reference, such as \1, may scan the whole subject, as a repeat does. %f[%D] requires that no further digit follows.
local REFERENCE = "^\\[1-9]%f[%D]"
local ITEMS = {
    "^[^\\[({*+?]", -- an ordinary character, ")" or "|"
    "^\\[AbBdDfhHnrsStvVwWzZ]", -- an escape such as \d
    "^\\%W", -- escaped punctuation, such as \.
    "^\\x%x%x", -- a byte such as \x2f
    "^%(%?[-ims]+%)", -- flags such as (?i)
    "^({)[^%s%d,]", -- a literal "{"
    REFERENCE,
}
local QUANTIFIERS = {
    "^[*+?][+?]?", -- such as * or +?
    "^{%d+,?%d*}[+?]?", -- such as {2,5}
}

--- Return the piece of the PCRE pattern at `position` that one of the Lua patterns recognizes, or nil.
local function match_any(lua_patterns, pcre_pattern, position)
    for i = 1, #lua_patterns do
        local text = match(pcre_pattern, lua_patterns[i], position)
        if text then
            return text
        end
    end
    return nil
end

--- Return the character class, such as "[a-z]", that starts at position `from`. Returns nil if there is none, or if it is unsupported.
local function character_class(pattern, from)
    -- Skip the "[", an optional "^", and an optional "]", which is a literal in that place. "()" captures the next position.
    local position = match(pattern, "^%[%^?%]?()", from)
    while position do
        -- Go to the next "]", "\" or "[". `special` is a POSIX class such as "[:alpha:]", or else the two bytes found there.
        position = find(pattern, "[]\\[]", position)
        if not position then
            return nil -- the class never ends
        end
        local posix_class = match(pattern, "^%[:%^?%l+:%]", position)
        local special = posix_class or sub(pattern, position, position + 1)
        -- Give up at \Q, \E, \c, \p, \P, or a "[:", "[." or "[=" that is no POSIX class.
        if find(special, "^\\[QEcpP]") or find(special, "^%[[:.=]$") then
            return nil
        elseif find(special, "^%]") then
            return sub(pattern, from, position)
        end
        local is_escape = find(special, "^\\")
        if is_escape or posix_class then
            position = position + #special
        else
            position = position + 1 -- a literal "["
        end
    end
    return nil
end

--- @tparam string pattern
-- @treturn table|nil nil if the pattern has unsupported syntax; otherwise these fields:
--   watched   the same pattern with a callout wherever matching can branch; "/a.*" becomes "(?C)/a(?C).*"
--   repeats   the highest number of repeats in one top-level alternative
--   anchored  true if the pattern begins with "^" and has only one top-level alternative
function _M.of(pattern)
    local parts = { CALLOUT }
    local position = 1
    local depth = 0 -- the nesting of groups
    local since_callout = 0 -- the number of plain items after the last callout
    local repeats, max_repeats = 0, 0
    -- A "^" that is followed by a quantifier does not count as an anchor.
    local anchored = find(pattern, "^%^[^*+?{]") ~= nil
    while position <= #pattern do
        local opening = match_any(GROUP_OPENINGS, pattern, position)
        local item = opening or character_class(pattern, position) or match_any(ITEMS, pattern, position)
        if not item then
            return nil
        end
        local quantifier = ""
        if not opening then
            quantifier = match_any(QUANTIFIERS, pattern, position + #item) or ""
        end
        position = position + #item + #quantifier
        local may_scan_subject = find(quantifier, "^[*+{]") or find(item, REFERENCE)
        if may_scan_subject then
            repeats = repeats + 1
        end
        max_repeats = max(max_repeats, repeats)
        -- Insert a callout at the start of each group, before each item with a quantifier, and after a long run of plain items.
        if opening then
            item = opening .. CALLOUT
            depth = depth + 1
            since_callout = 0
        elseif item == ")" then
            depth = depth - 1
            since_callout = MAX_PLAIN_ITEMS -- forces a callout before the next item
        elseif item == "|" then
            since_callout = 0
            if depth == 0 then -- a new top-level alternative begins
                repeats = 0
                anchored = false
            end
        elseif may_scan_subject or quantifier ~= "" or since_callout >= MAX_PLAIN_ITEMS then
            item = CALLOUT .. item
            since_callout = 0
        else
            since_callout = since_callout + 1
        end
        parts[#parts + 1] = item .. quantifier
    end
    return { watched = concat(parts), repeats = max_repeats, anchored = anchored }
end

return _M
