--- An index that finds, in order, the path regexes of a host that may match a path. A host may have thousands of regexes, and each
-- match blocks the worker for a microsecond or more. The index avoids most matches in two ways:
--
-- - Most regexes begin with literal text, such as "/api/" (model.LiteralStart in Go). They are skipped if the path begins differently.
-- - Regexes with the same literal prefix are joined with "|" into groups (model.CanCombineRegex), so that one failed match
--   skips a whole group.
local find, gsub, lower, sub = string.find, string.gsub, string.lower, string.sub
local concat, sort = table.concat, table.sort
local ipairs, pairs = ipairs, pairs

local _M = {}

-- Up to this many regexes are simply tried one by one, which is cheaper than an index.
_M.FEW = 4
-- The longest literal text that is indexed. Each distinct length costs one table lookup.
local MAX_PREFIX_BYTES = 48
-- The most patterns and bytes in one group. These limits keep the compiled group below 64 KiB.
_M.JOINED = 64
local JOINED_BYTES = 4000

-- A host's regexes are a list in the order of their priority, and the "position" of a regex is its index in that list. Each regex is
-- an array: { pattern, route, length of the literal prefix within the pattern, 1 if the regex may be joined }.
local PATTERN, LITERAL_LENGTH, JOINABLE = 1, 3, 4

--- Return the literal prefix of a regex, unescaped and in lower case.
local function literal_prefix(regex)
    local pattern, literal_length = regex[PATTERN], regex[LITERAL_LENGTH]
    local prefix = sub(pattern, 1, literal_length or 0)
    prefix = gsub(prefix, "^%(%?%-i%)", "") -- remove a leading "(?-i)"
    prefix = gsub(prefix, "\\(.)", "%1") -- remove the backslashes of escaped characters
    return sub(lower(prefix), 1, MAX_PREFIX_BYTES)
end

--- Join consecutive patterns into groups. For example, if entries 2 to 7 of `list` form a group, the result is
-- { [2] = { pattern = "(?:a)|(?:b)|...", after = 8 } }.
-- @tparam table list the positions of the regexes that share one literal prefix
-- @treturn table maps the list index at which a group starts to its joined `pattern` and to the index `after` its end
local function join_patterns(regexes, list)
    local groups = {}
    local parts, bytes = {}, 0
    local function finish_group(after)
        if #parts > _M.FEW then
            groups[after - #parts] = { pattern = concat(parts, "|"), after = after }
        end
        parts, bytes = {}, 0
    end
    for i, position in ipairs(list) do
        local regex = regexes[position]
        local pattern = regex[PATTERN]
        local joinable = regex[JOINABLE] == 1
        if not joinable then
            finish_group(i)
        else
            if #parts == _M.JOINED or bytes + #pattern > JOINED_BYTES then
                finish_group(i)
            end
            parts[#parts + 1] = "(?:" .. pattern .. ")"
            bytes = bytes + #pattern
        end
    end
    finish_group(#list + 1)
    return groups
end

--- Make the index of a host's patterns.
-- @treturn table|nil nil for few regexes. `positions` maps each prefix to the positions of its regexes.
--   `lengths` lists the lengths of the prefixes, shortest first. For example:
--   { positions = { ["/api/"] = { 1, 2, 5, groups = {} }, ["/v1"] = { 3, 4, groups = {} } }, lengths = { 3, 5 } }
function _M.index(regexes)
    if not regexes or #regexes <= _M.FEW then
        return nil
    end
    local positions, lengths, length_set = {}, {}, {}
    for i, regex in ipairs(regexes) do
        local prefix = literal_prefix(regex)
        local list = positions[prefix]
        if not list then
            list = {}
            positions[prefix] = list
        end
        list[#list + 1] = i
        length_set[#prefix] = true
    end
    for _, list in pairs(positions) do
        list.groups = join_patterns(regexes, list)
    end
    for length in pairs(length_set) do
        lengths[#lengths + 1] = length
    end
    sort(lengths)
    return { positions = positions, lengths = lengths }
end

-- The candidate lists for the current path, and a cursor into each. Requests can share them, because matching never yields.
local lists, cursors = {}, {}

--- Start a search for a path. Then call next() until it returns nil.
-- @treturn number the number of candidate lists, which next() needs
function _M.begin(index, path)
    local list_count = 0
    local path_length = #path
    local lengths = index.lengths
    local prefix = lower(path:sub(1, MAX_PREFIX_BYTES))
    for i = 1, #lengths do
        if lengths[i] > path_length then
            break
        end
        local list = index.positions[sub(prefix, 1, lengths[i])]
        if list then
            list_count = list_count + 1
            lists[list_count] = list
            cursors[list_count] = 1
        end
    end
    return list_count
end

--- Return true if no pattern of a group matches. After a regex error, return false, so that the patterns are tried one by one.
local function rules_out(group, path, re_find, options)
    if not group.pattern then
        return false
    end
    local from, _, err = re_find(path, group.pattern, options)
    if err and find(err, "compile", 1, true) then
        group.pattern = nil -- the joined pattern does not compile, so do not try it for later requests
    end
    return not from and not err
end

--- Return the position of the next regex that may match. This merges the candidate lists in order.
-- @tparam number list_count the result of begin()
-- @param path the path that was passed to begin()
-- @tparam function re_find works like ngx.re.find, and is called with `options`
-- @treturn number|nil
function _M.next(list_count, path, re_find, options)
    while true do
        local lowest, best_list
        for i = 1, list_count do
            local position = lists[i][cursors[i]]
            if position and (not lowest or position < lowest) then
                lowest, best_list = position, i
            end
        end
        if not lowest then
            return nil
        end
        -- If a group starts at this regex and its joined pattern does not match, skip the whole group.
        local group = lists[best_list].groups[cursors[best_list]]
        if not group or not rules_out(group, path, re_find, options) then
            cursors[best_list] = cursors[best_list] + 1
            return lowest
        end
        cursors[best_list] = group.after
    end
end

return _M
