--- Finds out whether a path misses a blocking location of a snippet only by its letter case or its trailing slash, as /Admin misses
-- `location /admin { deny all; }`. This is the default guard's rule for snippets, so it must spare ordinary sites: it adds no slash, and
-- leaves the conditions of `if` as they are. It works on the throwaway request of a dry run (dry_run.lua).
local access = require "headgate.filter.snippet.access"
local actions = require "headgate.filter.snippet.actions"
local scopes = require "headgate.filter.snippet.scopes"

local find, ipairs, lower, match, max = string.find, ipairs, string.lower, string.match, math.max

local _M = {}

local EXACT, REGEX = "=", "~"
-- A snippet that cannot be run has the status "failed", and fails closed.
local BLOCKING_STATUSES = { [401] = true, [403] = true, [404] = true, [444] = true, failed = true }

local function blocks_client(trial, location)
    local lists = {}
    trial.snippet.pending_access_lists, trial.refusal_status = lists, nil
    if actions.run(trial, location) ~= true then
        lists[#lists + 1] = access.list_for_method(trial, location) or location.own_access
        for _, list in ipairs(lists) do
            access.reject_if_denied(trial, list)
        end
    end
    return BLOCKING_STATUSES[trial.refusal_status]
end

--- Return the set of the locations that match the path as it is, and how many bytes of the path they or the route spell out.
local function find_strict_locations(conf, trial, path)
    local function matches(subject, pattern) return trial.re.find(subject, pattern, "jo") end
    local locations, named_length = {}, #conf.path
    for location in scopes.locations(conf, path, matches) do
        locations[location] = true
        if location.match ~= REGEX then
            named_length = max(named_length, #location.path)
        end
    end
    return locations, named_length
end

function _M.is_evaded(conf, trial)
    local path = trial.path
    -- The server's actions set the variables that a location may test. If they respond or rewrite, the path reaches no location.
    if actions.run(trial, conf.program.server) == true or trial.path ~= path then
        return false
    end
    local strict_locations, named_length = find_strict_locations(conf, trial, path)
    local match_ends = {} -- by pattern
    local function matches_in_lower_case(subject, pattern)
        -- A regex that excludes paths, such as ^/(?!API/), would match the other spellings of exactly the paths that it admits.
        if find(pattern, "%(%?<?!") then
            return false
        end
        local first, last, err = trial.re.find(lower(subject), pattern, "jo")
        local looks_ahead = find(pattern, "(?=", 1, true)
        match_ends[pattern] = (err or looks_ahead) and #subject or last
        return first or err
    end
    for _, variant in ipairs({ path, match(path, "^(.+)/$") }) do
        for location in scopes.locations(conf, variant, matches_in_lower_case, scopes.IGNORE_CASE) do
            local length = location.match == REGEX and match_ends[location.path] or #location.path
            if length == #variant and (location.match == EXACT or location.match == REGEX) then
                length = #path -- it may match only without the trailing slash, so only a rule that names the slash outweighs it
            end
            if not strict_locations[location] and length > named_length and blocks_client(trial, location) then
                return true
            end
        end
    end
    return false
end

return _M
