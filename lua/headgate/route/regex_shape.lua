--- Reads a pattern far enough to bound the work that PCRE does not count. Its match limit counts
-- steps, but one step may scan the whole subject, and the count begins anew at each starting point.
-- Only common syntax is read. Recursion, Unicode properties, quoting and verbs are not: their cost,
-- or the meaning of what follows, would be a guess.
local concat, max = table.concat, math.max
local find, match, sub = string.find, string.match, string.sub

local _M = {}

local CALLOUT = "(?C)"
-- A repeat tries what follows it at each byte that it gives back. This many items go unwatched.
local RUN = 64

local OPENINGS = { "^%(%?[=!>]", "^%(%?<[=!]", "^%(%?P?<[%w_]+>", "^%(%?[-ims]*:", "^(%()[^?*]" }
-- A back reference may scan the whole subject, as a repeat does.
local REFERENCE = "^\\[1-9]%f[%D]"
local ITEMS = {
    "^[^\\[({*+?]", "^\\[AbBdDfhHnrsStvVwWzZ]", "^\\%W", "^\\x%x%x", "^%(%?[-ims]+%)",
    "^({)[^%s%d,]", REFERENCE,
}
local QUANTIFIERS = { "^[*+?][+?]?", "^{%d+,?%d*}[+?]?" }

local function first_of(forms, pattern, at)
    for i = 1, #forms do
        local text = match(pattern, forms[i], at)
        if text then
            return text
        end
    end
    return nil
end

--- The character class that begins at a place; nil if there is none, or it is not plain.
local function class(pattern, from)
    local at = match(pattern, "^%[%^?%]?()", from)
    while at do
        at = find(pattern, "[]\\[]", at)
        local special = at and (match(pattern, "^%[:%^?%l+:%]", at) or sub(pattern, at, at + 1))
        if not at or find(special, "^\\[QEcpP]") or find(special, "^%[[:.=]$") then
            return nil
        elseif find(special, "^%]") then
            return sub(pattern, from, at)
        end
        at = at + ((find(special, "^\\") or #special > 2) and #special or 1)
    end
    return nil
end

--- @tparam string pattern
-- @treturn table|nil nil if it has syntax that is not read. watched: the same pattern with a
--   callout wherever matching can branch; repeats: the most of one alternative; anchored: it begins
--   with "^" and has one alternative
function _M.of(pattern)
    local parts, at, depth, unwatched = { CALLOUT }, 1, 0, 0
    local repeats, most, anchored = 0, 0, find(pattern, "^%^[^*+?{]") ~= nil
    while at <= #pattern do
        local opening = first_of(OPENINGS, pattern, at)
        local item = opening or class(pattern, at) or first_of(ITEMS, pattern, at)
        if not item then
            return nil
        end
        local quantifier = not opening and first_of(QUANTIFIERS, pattern, at + #item) or ""
        at = at + #item + #quantifier
        local scans = find(quantifier, "^[*+{]") or find(item, REFERENCE)
        repeats = repeats + (scans and 1 or 0)
        most = max(most, repeats)
        if opening then
            item, depth, unwatched = opening .. CALLOUT, depth + 1, 0
        elseif item == ")" then
            depth, unwatched = depth - 1, RUN
        elseif item == "|" then
            unwatched = 0
            if depth == 0 then
                repeats, anchored = 0, false
            end
        elseif scans or quantifier ~= "" or unwatched >= RUN then
            item, unwatched = CALLOUT .. item, 0
        else
            unwatched = unwatched + 1
        end
        parts[#parts + 1] = item .. quantifier
    end
    return { watched = concat(parts), repeats = most, anchored = anchored }
end

return _M
