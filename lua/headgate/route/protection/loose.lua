--- Finds the rules that match a path "loosely", which means ignoring letter case and a trailing slash. Frameworks such as Express
-- route that way, so a request for "/Admin/" could bypass the checks of "/admin". The setting guardLoosePaths enables this search.
--
-- A `host` is a virtual host, and host[1], host[2], ... are its rules. It has path indexes for its exact and its prefix rules, which map
-- a path to the position of its rule, as in { ["/admin"] = 3 }.
local toggle_trailing_slash = require("headgate.http.text").toggle_trailing_slash

local byte, gsub, lower, sub = string.byte, string.gsub, string.lower, string.sub
local ipairs, pairs = ipairs, pairs

local _M = {}

local NONE = {}
local SLASH = byte("/")

-- A cache that maps each path index of a host to its keys, grouped by their lower-case form.
local lowercase_keys = setmetatable({}, { __mode = "k" })

local function find_keys_ignoring_case(index, lower_path)
    if not lowercase_keys[index] then
        local keys = {}
        for key in pairs(index) do
            local list = keys[lower(key)] or {}
            list[#list + 1] = key
            keys[lower(key)] = list
        end
        lowercase_keys[index] = keys
    end
    return lowercase_keys[index][lower_path] or NONE
end

--- Append to `results` each spelling of the path that a rule of the host would match, the most specific first.
-- For example, with a rule for "/admin", the path "/ADMIN/x" yields "/admin/x".
-- @treturn boolean|nil true if one of these rules has no further conditions, so that less specific rules cannot win
local function add_spellings(host, path, results)
    local lower_path = lower(path)
    local has_unconditional_rule = false
    -- Add the keys of an index that equal the first `length` bytes of the path.
    local function add(index, length)
        local keys = find_keys_ignoring_case(index or NONE, sub(lower_path, 1, length))
        for _, key in ipairs(keys) do
            results[#results + 1] = key .. sub(path, length + 1)
            local rule = host[index[key]]
            -- A rule may still lose if it has conditions such as headers (holds), or has delegated some paths to other namespaces.
            if not rule.holds and not rule.delegated_paths then
                has_unconditional_rule = true
            end
        end
    end
    -- A placeholder stands in for an invalid rule. It is tested here as a plain string prefix of the path.
    for _, position in ipairs(host.placeholders or NONE) do
        local key = host[position].path
        if sub(lower_path, 1, #key) == lower(key) then
            results[#results + 1] = key .. sub(path, #key + 1)
        end
    end
    local index_sets
    if host.paths.rules then -- a Gateway API host holds its indexes itself
        index_sets = { host }
    else -- an Ingress host has a second set (elder) for the paths that a regex can outrank
        index_sets = { host.paths, host.paths.outrankable }
    end
    for _, paths in ipairs(index_sets) do
        add(paths.exact, #path)
        for _, length in ipairs(paths.lengths or NONE) do -- the lengths of the prefixes, the longest first
            local ends_segment = length == #path or byte(path, length + 1) == SLASH
            if ends_segment and not has_unconditional_rule then
                add(paths.prefix, length)
            end
        end
    end
    return has_unconditional_rule
end

--- Make the regex of a path ignore letter case, by replacing "(?-i)" with "(?i)".
function _M.caseless(pattern)
    return (gsub(pattern, "%(%?%-i%)", "(?i)"))
end

local function ignoring_case(run)
    return function(subject, pattern, options)
        return run(subject, _M.caseless(pattern), options)
    end
end

--- @tparam table router
-- @treturn function find(host, path, strict_rule) returns the list of loosely matching rules, or nil if a regex fails.
--   strict_rule is the rule that matches the path as the client sent it.
function _M.new(router)
    local re_find = ignoring_case(router.re_find)
    local caseless_router = router:with_regexes(re_find, ignoring_case(router.re_match))

    local function spellings(host, path)
        local results = { path }
        -- The chain is the host itself and the less specific hosts to which its requests can fall back.
        for _, chain_host in ipairs(router:chain(host)) do
            if add_spellings(chain_host, path, results) then
                break
            end
        end
        return results
    end

    --- Report whether a rule matches only after the trailing slash was added or removed. A rule that matches both forms
    -- is irrelevant, because it has already lost to strict_rule.
    local function matches_only_toggled(rule, path, strict_rule)
        if rule.type == "exact" then
            return true -- an exact rule matches only one form
        end
        local exact_rule_has_won = strict_rule and strict_rule.type == "exact"
        if rule.type ~= "regex" or exact_rule_has_won then
            return false
        end
        -- rule.regex[1] is the pattern. The options mean: anchored, ignore case, use the JIT, compile once.
        local matches_original = re_find(path, rule.regex[1], "aijo")
        return not matches_original
    end

    return function(host, path, strict_rule)
        local rules = {}
        for _, path_variant in ipairs({ path, toggle_trailing_slash(path) }) do
            for _, spelled in ipairs(spellings(host, path_variant)) do
                local rule, err = caseless_router:rule(host, spelled)
                if err then
                    return nil
                elseif rule and (path_variant == path or matches_only_toggled(rule, path, strict_rule)) then
                    rules[#rules + 1] = rule
                end
            end
        end
        return rules
    end
end

return _M
