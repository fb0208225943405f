--- Finds the regexes of a host that may match a path, in their order. A host may have thousands,
-- and each run blocks the worker for a microsecond or more. Most begin with literal text
-- (model.LiteralStart), so those with another beginning than the path are skipped. The rest are
-- joined by the dozen into one regex that reports whether any of them matches (model.Joins).
local find, gsub, lower, sub = string.find, string.gsub, string.lower, string.sub
local concat, sort = table.concat, table.sort
local ipairs, pairs = ipairs, pairs

local _M = {}

-- Up to this many are run in turn, which is cheaper than an index.
_M.FEW = 4
-- The longest literal text that is indexed. Each distinct length costs one table lookup.
local MOST_BYTES = 48
-- Bounds of a joined pattern: PCRE compiles it to less than 64 KiB.
_M.JOINED = 64
local JOINED_BYTES = 4000

--- @tparam table regex {pattern, route, how many of its bytes write the text that it begins with,
--   1 when it can be joined}
local function text_of(regex)
    local text = sub(regex[1], 1, regex[3] or 0)
    text = gsub(gsub(text, "^%(%?%-i%)", ""), "\\(.)", "%1")
    return sub(lower(text), 1, MOST_BYTES)
end

--- Join the patterns of a list.
-- @treturn table by place in the list where a joined pattern begins: {pattern, after}
local function joined(regexes, list)
    local groups = {}
    local parts, bytes = {}, 0
    local function close(after)
        if #parts > _M.FEW then
            groups[after - #parts] = { pattern = concat(parts, "|"), after = after }
        end
        parts, bytes = {}, 0
    end
    for i, place in ipairs(list) do
        local regex = regexes[place]
        if regex[4] ~= 1 then
            close(i)
        else
            if #parts == _M.JOINED or bytes + #regex[1] > JOINED_BYTES then
                close(i)
            end
            parts[#parts + 1] = "(?:" .. regex[1] .. ")"
            bytes = bytes + #regex[1]
        end
    end
    close(#list + 1)
    return groups
end

--- Make the index of a host's patterns.
-- @treturn table|nil lists of places by text, and the lengths of the texts; nil for few patterns
function _M.index(regexes)
    if not regexes or #regexes <= _M.FEW then
        return nil
    end
    local places, lengths, known = {}, {}, {}
    for i, regex in ipairs(regexes) do
        local text = text_of(regex)
        local list = places[text]
        if not list then
            list = {}
            places[text] = list
        end
        list[#list + 1] = i
        known[#text] = true
    end
    for _, list in pairs(places) do
        list.groups = joined(regexes, list)
    end
    for length in pairs(known) do
        lengths[#lengths + 1] = length
    end
    sort(lengths)
    return { places = places, lengths = lengths }
end

-- The lists for the current path, and the position in each. Matching never yields.
local lists, read = {}, {}

--- Begin with a path.
-- @treturn number how many lists there are to be read by next
function _M.begin(index, path)
    local n, length, lengths = 0, #path, index.lengths
    local text = lower(path:sub(1, MOST_BYTES))
    for i = 1, #lengths do
        if lengths[i] > length then
            break
        end
        local list = index.places[sub(text, 1, lengths[i])]
        if list then
            n = n + 1
            lists[n], read[n] = list, 1
        end
    end
    return n
end

--- Is it certain that no pattern of a group matches? An error proves nothing.
local function rules_out(group, path, re_find, options)
    if not group.pattern then
        return false
    end
    local from, _, err = re_find(path, group.pattern, options)
    if err and find(err, "compile", 1, true) then
        group.pattern = nil -- it would fail again and again
    end
    return not from and not err
end

--- The place of the next pattern that may match.
-- @tparam number n of begin
-- @param path the same
-- @tparam function re_find of ngx.re, and its options
-- @treturn number|nil
function _M.next(n, path, re_find, options)
    while true do
        local first, from
        for i = 1, n do
            local place = lists[i][read[i]]
            if place and (not first or place < first) then
                first, from = place, i
            end
        end
        if not first then
            return nil
        end
        local group = lists[from].groups[read[from]]
        if not group or not rules_out(group, path, re_find, options) then
            read[from] = read[from] + 1
            return first
        end
        read[from] = group.after
    end
end

return _M
