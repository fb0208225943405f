--- Finds the rules that match a path "loosely", which means ignoring letter case and a trailing slash. Frameworks such as Express
-- route that way, so a request for "/Admin/" could bypass the checks of "/admin". The setting guardLoosePaths enables this search.
local other_ending = require("headgate.http.text").other_ending

local byte, gsub, lower, sub = string.byte, string.gsub, string.lower, string.sub
local ipairs, pairs = ipairs, pairs

local _M = {}

local NONE = {}
local SLASH = byte("/")

-- A cache that maps each path index of a host to its keys, grouped by their lower-case form.
local lowercase_keys = setmetatable({}, { __mode = "k" })

local function keys_of(index, text)
    if not lowercase_keys[index] then
        local keys = {}
        for key in pairs(index) do
            local list = keys[lower(key)] or {}
            keys[lower(key)], list[#list + 1] = list, key
        end
        lowercase_keys[index] = keys
    end
    return lowercase_keys[index][text] or NONE
end

--- Append to `results` each spelling of the path that a rule of the host would match, the most specific first.
-- For example, with a rule for "/admin", the path "/ADMIN/x" yields "/admin/x".
-- @treturn boolean|nil true if one of these rules has no further conditions, so that less specific rules cannot win
local function add_spellings(host, path, results)
    local text, settled = lower(path), false
    local function add(index, n)
        for _, key in ipairs(keys_of(index or NONE, sub(text, 1, n))) do
            results[#results + 1] = key .. sub(path, n + 1)
            local rule = host[index[key]]
            settled = settled or not (rule.holds or rule.yields)
        end
    end
    -- host.vague lists the positions of the placeholders for invalid rules.
    for _, position in ipairs(host.vague or NONE) do
        local key = host[position].path
        results[#results + 1] = sub(text, 1, #key) == lower(key) and key .. sub(path, #key + 1) or nil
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
-- @treturn function find(host, path, strict_rule) returns the list of loosely matching rules, or nil if a regex fails.
--   strict_rule is the rule that matches the path as the client sent it.
function _M.new(router)
    local re_find = caseless(router.re_find)
    local lenient = router:with_regexes(re_find, caseless(router.re_match))

    local function spellings(host, path)
        local results = { path }
        for _, chain_host in ipairs(router:chain(host)) do
            if add_spellings(chain_host, path, results) then
                break
            end
        end
        return results
    end

    --- Report whether a rule matches only after the trailing slash was added or removed. A rule that matches both forms
    -- is irrelevant, because it has already lost to strict_rule.
    local function needs_other_ending(rule, path, strict_rule)
        return rule.type == "exact" or rule.type == "regex" and (strict_rule or NONE).type ~= "exact"
            and not re_find(path, rule.regex[1], "aijo")
    end

    return function(host, path, strict_rule)
        local rules = {}
        for _, path_variant in ipairs({ path, other_ending(path) }) do
            for _, spelled in ipairs(spellings(host, path_variant)) do
                local rule, err = lenient:rule(host, spelled)
                if err then
                    return nil
                elseif rule and (path_variant == path or needs_other_ending(rule, path, strict_rule)) then
                    rules[#rules + 1] = rule
                end
            end
        end
        return rules
    end
end

return _M
