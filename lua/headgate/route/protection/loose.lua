--- Finds the rules that have a path when letter case and a trailing slash do not count, which is
-- how Express routes (guardLoosePaths).
local other_ending = require("headgate.http.text").other_ending

local byte, gsub, lower, sub = string.byte, string.gsub, string.lower, string.sub
local ipairs, pairs = ipairs, pairs

local _M = {}

local NONE = {}
local SLASH = byte("/")

-- For each index of paths, its keys by their lower case.
local folded = setmetatable({}, { __mode = "k" })

local function keys_of(index, text)
    if not folded[index] then
        local keys = {}
        for key in pairs(index) do
            local list = keys[lower(key)] or {}
            keys[lower(key)], list[#list + 1] = list, key
        end
        folded[index] = keys
    end
    return folded[index][text] or NONE
end

--- Add a path as the rules of one host write it, from the most specific one on.
-- @treturn boolean|nil true if one of them takes every request for it
local function respell(host, path, all)
    local text, settled = lower(path), false
    local function add(index, n)
        for _, key in ipairs(keys_of(index or NONE, sub(text, 1, n))) do
            all[#all + 1] = key .. sub(path, n + 1)
            local rule = host[index[key]]
            settled = settled or not (rule.holds or rule.yields)
        end
    end
    for _, place in ipairs(host.vague or NONE) do
        local key = host[place].path
        all[#all + 1] = sub(text, 1, #key) == lower(key) and key .. sub(path, #key + 1) or nil
    end
    for _, paths in ipairs(host.paths.rules and { host } or { host.paths, host.paths.elder }) do
        add(paths.exact, #path)
        for _, n in ipairs(paths.lengths or NONE) do
            if not settled and (n == #path or byte(path, n + 1) == SLASH) then
                add(paths.prefix, n)
            end
        end
    end
    return settled
end

--- Make the pattern of a path disregard letter case.
function _M.caseless(pattern)
    return (gsub(pattern, "%(%?%-i%)", "(?i)"))
end

local function caseless(run)
    return function(subject, pattern, options)
        return run(subject, _M.caseless(pattern), options)
    end
end

--- @tparam table router
-- @treturn function function(host, path, own) gives a list of rules as router:rule() does, or nil
--   if a regex cannot be run; own is the rule that has the path as it is written
function _M.new(router)
    local re_find = caseless(router.re_find)
    local lenient = router:with_regexes(re_find, caseless(router.re_match))

    local function spellings(host, path)
        local all = { path }
        for _, each in ipairs(router:chain(host)) do
            if respell(each, path, all) then
                break
            end
        end
        return all
    end

    --- A rule that matches both endings has lost to the one that serves the path.
    local function needs_ending(rule, path, own)
        return rule.type == "exact" or rule.type == "regex" and (own or NONE).type ~= "exact"
            and not re_find(path, rule.regex[1], "aijo")
    end

    return function(host, path, own)
        local rules = {}
        for _, ending in ipairs({ path, other_ending(path) }) do
            for _, spelled in ipairs(spellings(host, ending)) do
                local rule, err = lenient:rule(host, spelled)
                if err then
                    return nil
                elseif rule and (ending == path or needs_ending(rule, path, own)) then
                    rules[#rules + 1] = rule
                end
            end
        end
        return rules
    end
end

return _M
