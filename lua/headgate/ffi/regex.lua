--- Reads the groups of a regex that has matched a text (span.lua). ngx.re would make a string of
-- a span. lua-resty-core declares the compiled regex.
local ffi = require "ffi"
local new_table = require "table.new"

local _M = {}

--- The text of a group; false if it took no part, nil if the regex has no such group.
-- @tparam number count as pcre_exec() returns it
local function group(subject, regex, count, n)
    if n > regex.ncaptures then
        return nil
    end
    local from = n < count and regex.captures[2 * n] or -1
    return from >= 0 and subject:sub(from + 1, regex.captures[2 * n + 1])
end

--- An entry of PCRE's table of names has the number of the group in two bytes, then the name.
local function add_names(groups, regex)
    for i = 0, regex.name_count - 1 do
        local entry = regex.name_table + i * regex.name_entry_size
        groups[ffi.string(entry + 2)] = groups[entry[0] * 256 + entry[1]]
    end
end

--- @tparam function run see regex_time.lua
-- @treturn table find(subject, pattern, options, nil, n) and match(subject, pattern, options), as
--   those of ngx.re with the option "o". The groups of a span are texts
function _M.new(run)
    local self = {}

    function self.find(subject, pattern, options, _, n)
        local regex, count = run(subject, pattern, options)
        if not regex then
            return nil, nil, count
        end
        n = n or 0
        if n >= count or regex.captures[2 * n] < 0 then
            return nil, nil
        end
        return regex.captures[2 * n] + 1, regex.captures[2 * n + 1]
    end

    function self.match(subject, pattern, options)
        local regex, count = run(subject, pattern, options)
        if not regex then
            return nil, count
        end
        -- It has room for one key of the caller. The usual two groups need no loop, which LuaJIT
        -- would compile badly.
        local groups = new_table(2, 1)
        groups[0] = group(subject, regex, count, 0)
        groups[1] = group(subject, regex, count, 1)
        groups[2] = group(subject, regex, count, 2)
        for n = 3, regex.ncaptures do
            groups[n] = group(subject, regex, count, n)
        end
        add_names(groups, regex)
        return groups
    end

    return self
end

return _M
