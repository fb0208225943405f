--- Prevents clients from bypassing the rules of an nginx configuration snippet with an ambiguous path. A backend may interpret a path
-- differently than nginx does, for example /admin;x as /admin. This module runs the compiled snippet (model.Program in Go) on such an
-- alternative path, to see whether it would be rejected. The dry run does not change the real request, and sends and counts nothing.
--
-- The dry run works on `trial`, a throwaway request with the alternative path. `real` is the client's request. One request can have several
-- alternative paths, and so several dry runs. In both objects, the field `snippet` is the state of the snippet's interpreter.
local access = require "headgate.filter.snippet.access"
local loose_locations = require "headgate.filter.snippet.loose_locations"
local original_headers = require "headgate.filter.snippet.claims"
local text = require "headgate.pdk.text"

local ipairs, lower, match, toggle_slash = ipairs, string.lower, string.match, text.toggle_trailing_slash

local _M = {}

local EMPTY = {}
local NAMESPACE = 2
local MOVED_PERMANENTLY, PERMANENT_REDIRECT = 301, 308

-- Replacements for the methods of a request. A method returns true to stop the snippet.
local function noop() end
local function return_true() return true end
local function set_path(trial, path) trial.path = path end

local function mark_refused(trial, status)
    trial.refused = true
    trial.refusal_status = trial.refusal_status or status -- only the first response counts
    return true
end

local function mark_failed(trial) return mark_refused(trial, "failed") end

-- A redirect may lead to a login. A permanent one does not, because browsers would remember it.
local function mark_refused_if_temporary(trial, _, status)
    trial.refused = status ~= MOVED_PERMANENTLY and status ~= PERMANENT_REDIRECT
    return true
end

--- Make the snippet's conditions on the path ignore letter case and a trailing slash, as some backends do. Conditions on other values, such
-- as headers, must stay exact. But the functions below receive only a string, and do not know which variable it came from. So they treat a
-- string as the path if it is in the set path_values.
-- @tparam table path_values the values of $uri and $request_uri, such as { ["/Admin/"] = true, ["/Admin/?x=1"] = true }
local function match_paths_loosely(trial, path_values)
    -- Wrap the request's regex engine: match a path case-insensitively, and then again with its trailing slash added or removed.
    local re = trial.re
    trial.re = { match = function(subject, pattern, options)
        if not path_values[subject] then
            return re.match(subject, pattern, options)
        end
        local groups, err = re.match(subject, pattern, options .. "i")
        if groups or err then
            return groups, err
        end
        local path, query = match(subject, "^([^?]*)(.*)")
        return re.match(toggle_slash(path) .. query, pattern, options .. "i")
    end }
    function trial.paths_equal_loosely(value, other)
        if not path_values[value] then
            return false
        end
        return lower(value) == lower(other) or lower(toggle_slash(value)) == lower(other)
    end
end

local function replace_methods(trial)
    trial.answer = mark_refused
    trial.respond = mark_refused
    trial.redirect = trial.only_access and mark_refused_if_temporary or mark_refused
    trial.fail = mark_failed
    -- restart would route the request again. That stops the snippet, as a response does, but it is not a refusal.
    trial.restart = return_true
    trial.set_path = set_path
    trial.set_query = noop

    local get_variable = trial.get
    local query = match(get_variable("request_uri"), "%?.*") or ""
    local request_uri = text.encode(trial.path, "[^!-~]") .. query
    local overrides = { uri = trial.path, document_uri = trial.path, request_uri = request_uri }
    trial.get = function(name) return overrides[name] or get_variable(name) end
    if trial.loose then
        match_paths_loosely(trial, { [trial.path] = true, [request_uri] = true })
    end
end

--- Return the set of limit_req and limit_conn zones that count a request, each as "NAMESPACE ZONE".
local function limit_zones(r)
    local set = {}
    local final_scope = r.snippet.scope
    local snippet_conf = r.route.steps.rules
    local ingress_scope = snippet_conf.program.paths
    for _, scope in ipairs({ final_scope, ingress_scope }) do
        for _, list in ipairs({ scope.rates or EMPTY, scope.inFlight or EMPTY }) do
            for _, limit in ipairs(list) do
                set[r.route.made_by[NAMESPACE] .. " " .. limit.zone] = true
            end
        end
    end
    return set
end

--- Report whether the real request evades a rewrite or a limit that applied in one of its dry runs. For example, a client asks for
-- /login;x. A limit_req that counts only /login misses that request, but it would have counted the alternative path /login.
-- _M.refuses has recorded the results of the dry runs in two fields:
--   real.alternative_is_rewritten  true if the snippet has rewritten any alternative path
--   real.alternative_zones         the set of the limit zones that would count any alternative path
local function evades_rewrite_or_limit(real)
    local real_was_rewritten = real.snippet and real.snippet.is_internal_request -- nginx calls a rewritten request "internal"
    if real.alternative_is_rewritten and not real_was_rewritten then
        return true
    end
    local real_zones = real.snippet and limit_zones(real) or EMPTY
    for zone in pairs(real.alternative_zones or EMPTY) do
        if not real_zones[zone] then
            return true
        end
    end
    return false
end

function _M.refuses(run_program, conf, trial, has_trusted_proxies)
    local real = trial.real_request
    local path_before_run = trial.path
    replace_methods(trial)
    -- The snippet of another route may have rewritten the request to this route. The request then carries the state of that snippet.
    local previous_snippet = real.carried
    trial.carried = previous_snippet
    trial.removed = real.removed
    trial.withheld = real.withheld
    local asks_for_certificate = real.route.steps and real.route.steps.client_certificate
    trial.client_certificate = asks_for_certificate and (trial.get("ssl_client_verify") or "NONE") ~= "NONE"

    trial.snippet = {
        scope = conf.program.paths,
        values = {},
        pending_access_lists = {},
        bytes_read = 0,
        requested_path = trial.path,
        is_internal_request = previous_snippet ~= nil,
    }
    local inherited_values = previous_snippet and previous_snippet.values
    for name, value in pairs(inherited_values or EMPTY) do
        trial.snippet.values[name] = value
    end
    original_headers.begin(trial, conf.program, has_trusted_proxies)
    if trial.only_locations then
        return loose_locations.is_evaded(conf, trial)
    end
    local stopped_early = run_program(conf, trial) or access.check(conf, trial)
    if trial.only_access then -- limits and rewrites do not count
        return trial.refused == true
    end

    -- The dry run may have met a limit or a rewrite. Whether the real request evades that limit or rewrite is known only after the snippet
    -- has run for the real request too. So record the results in `real`, for evades_rewrite_or_limit.
    if not stopped_early then
        real.alternative_zones = real.alternative_zones or {}
        for zone in pairs(limit_zones(trial)) do
            real.alternative_zones[zone] = true
        end
    end
    real.alternative_is_rewritten = real.alternative_is_rewritten or trial.path ~= path_before_run
    real.evades = evades_rewrite_or_limit
    return trial.refused == true
end

return _M
