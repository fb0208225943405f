--- Analyzes a PCRE pattern, so that regex_time.lua can limit the time of a match. PCRE's own match limit is not enough: it counts
-- steps, but one step may scan the whole subject, and the count restarts at each starting position.
--
-- This module counts the pattern's repeats, and inserts callouts, at which PCRE calls back so that we can check the clock.
-- It parses only common syntax. It gives up on recursion, Unicode properties, \Q quoting and verbs, because it would have to guess
-- their cost or the meaning of the rest of the pattern.
local concat, max = table.concat, math.max
local find, match, sub = string.find, string.match, string.sub

local _M = {}

local CALLOUT = "(?C)"
-- When a repeat backtracks, it retries the following items at each byte. So we insert a callout after at most this many plain items.
local MAX_PLAIN_ITEMS = 64

-- Lua patterns for the start of a group: lookahead or atomic, lookbehind, named, non-capturing, and plain.
local GROUP_OPENINGS = { "^%(%?[=!>]", "^%(%?<[=!]", "^%(%?P?<[%w_]+>", "^%(%?[-ims]*:", "^(%()[^?*]" }
-- A back reference may scan the whole subject, as a repeat does.
local REFERENCE = "^\\[1-9]%f[%D]"
-- Lua patterns for one item: an ordinary character, an escape such as \d, escaped punctuation, \xHH, flags such as (?i),
-- a literal "{", and a back reference.
local ITEMS = {
    "^[^\\[({*+?]", "^\\[AbBdDfhHnrsStvVwWzZ]", "^\\%W", "^\\x%x%x", "^%(%?[-ims]+%)",
    "^({)[^%s%d,]", REFERENCE,
}
local QUANTIFIERS = { "^[*+?][+?]?", "^{%d+,?%d*}[+?]?" }

local function match_any(forms, pattern, position)
    for i = 1, #forms do
        local text = match(pattern, forms[i], position)
        if text then
            return text
        end
    end
    return nil
end

--- Return the character class, such as "[a-z]", that starts at position `from`. Returns nil if there is none, or if it is unsupported.
local function character_class(pattern, from)
    -- Skip the "[", an optional "^", and an optional "]", which is a literal in that place.
    local position = match(pattern, "^%[%^?%]?()", from)
    while position do
        -- Go to the next "]", "\" or "[". `special` is a POSIX class such as "[:alpha:]", or else the two bytes found there.
        position = find(pattern, "[]\\[]", position)
        local special = position and (match(pattern, "^%[:%^?%l+:%]", position) or sub(pattern, position, position + 1))
        -- Give up if the class never ends, or at \Q, \E, \c, \p, \P, or a "[:", "[." or "[=" that is no POSIX class.
        if not position or find(special, "^\\[QEcpP]") or find(special, "^%[[:.=]$") then
            return nil
        elseif find(special, "^%]") then
            return sub(pattern, from, position)
        end
        -- Skip a whole escape or POSIX class, or else the literal "[".
        position = position + ((find(special, "^\\") or #special > 2) and #special or 1)
    end
    return nil
end

--- @tparam string pattern
-- @treturn table|nil nil if the pattern has unsupported syntax; otherwise these fields:
--   watched   the same pattern with a callout wherever matching can branch
--   repeats   the highest number of repeats in one top-level alternative
--   anchored  true if the pattern begins with "^" and has only one top-level alternative
function _M.of(pattern)
    -- depth is the nesting of groups. since_callout counts the plain items after the last callout.
    local parts, position, depth, since_callout = { CALLOUT }, 1, 0, 0
    -- A "^" that is followed by a quantifier does not count as an anchor.
    local repeats, max_repeats, anchored = 0, 0, find(pattern, "^%^[^*+?{]") ~= nil
    while position <= #pattern do
        local opening = match_any(GROUP_OPENINGS, pattern, position)
        local item = opening or character_class(pattern, position) or match_any(ITEMS, pattern, position)
        if not item then
            return nil
        end
        local quantifier = not opening and match_any(QUANTIFIERS, pattern, position + #item) or ""
        position = position + #item + #quantifier
        local may_scan_subject = find(quantifier, "^[*+{]") or find(item, REFERENCE)
        repeats = repeats + (may_scan_subject and 1 or 0)
        max_repeats = max(max_repeats, repeats)
        if opening then
            item, depth, since_callout = opening .. CALLOUT, depth + 1, 0
        elseif item == ")" then
            depth, since_callout = depth - 1, MAX_PLAIN_ITEMS -- forces a callout before the next item
        elseif item == "|" then
            since_callout = 0
            if depth == 0 then
                repeats, anchored = 0, false
            end
        elseif may_scan_subject or quantifier ~= "" or since_callout >= MAX_PLAIN_ITEMS then
            item, since_callout = CALLOUT .. item, 0
        else
            since_callout = since_callout + 1
        end
        parts[#parts + 1] = item .. quantifier
    end
    return { watched = concat(parts), repeats = max_repeats, anchored = anchored }
end

return _M
