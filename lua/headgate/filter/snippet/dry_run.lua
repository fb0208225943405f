--- Prevents clients from bypassing the rules of an nginx configuration snippet with an ambiguous path. A backend may interpret a path
-- differently than nginx does, for example /admin;x as /admin. This module runs the compiled snippet (model.Program in Go) on such an
-- alternative path, to see whether it would be rejected. The dry run does not change the real request, and sends and counts nothing.
--
-- r.snippet is the interpreter's state for a request `r`, and r.route.steps holds the settings of the route's filters.
local access = require "headgate.filter.snippet.access"
local original_headers = require "headgate.filter.snippet.claims"
local text = require "headgate.pdk.text"

local ipairs, lower, match, toggle_slash = ipairs, string.lower, string.match, text.toggle_trailing_slash

local _M = {}

local EMPTY = {}

local function noop() end
local function return_true() return true end
local function set_path(r, path) r.path = path end

local function refuse(r)
    r.refused = true
    return true
end

--- Make conditions on the path ignore letter case and a trailing slash, as some backends do.
-- @tparam table path_values the set of strings that stand for the path; other values are still compared exactly
local function match_paths_loosely(r, path_values)
    -- Wrap the request's regex engine: match a path case-insensitively, and then again with its trailing slash added or removed.
    local re = r.re
    r.re = { match = function(subject, pattern, options)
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
    -- The interpreter calls r.alike, if it exists, when two strings are not exactly equal.
    function r.alike(value, other)
        if not path_values[value] then
            return false
        end
        return lower(value) == lower(other) or lower(toggle_slash(value)) == lower(other)
    end
end

--- Replace the methods of the request `r` that have side effects. Methods that would send a response set r.refused instead.
local function disable_side_effects(r)
    local get = r.get
    local query = match(get("request_uri"), "%?.*") or ""
    local target = text.encode(r.path, "[^!-~]") .. query -- percent-encode all but visible ASCII
    -- Make nginx's path variables show the alternative path.
    local overrides = { uri = r.path, document_uri = r.path, request_uri = target }
    r.answer, r.respond, r.redirect, r.fail = refuse, refuse, refuse, refuse
    r.restart = return_true -- routing the request again ends the snippet, but is not a rejection
    r.set_path = set_path
    r.set_query = noop
    r.get = function(name) return overrides[name] or get(name) end
    if r.loose then -- set if letter case and a trailing slash are to be ignored
        match_paths_loosely(r, { [r.path] = true, [target] = true })
    end
end

--- Return the set of limit_req and limit_conn zones that count a request, each as "NAMESPACE ZONE".
local function limit_zones(r)
    local set = {}
    -- The limits come from the block in which the request has ended up, and from the block for the Ingress's own paths.
    for _, scope in ipairs({ r.snippet.scope, r.route.steps.rules.program.paths }) do
        for _, list in ipairs({ scope.rates or EMPTY, scope.inFlight or EMPTY }) do
            for _, limit in ipairs(list) do
                set[r.route.made_by[2] .. " " .. limit.zone] = true -- made_by[2] is the namespace
            end
        end
    end
    return set
end

--- Report whether the real request escapes a rule that applies to an alternative path: a rewrite, for example to a login page, or a limit.
-- For example, /login;x escapes a limit_req that counts only /login. Here `r` is the real request, on which _M.refuses has noted the
-- results of the dry runs.
local function evades(r)
    local real_was_rewritten = r.snippet and r.snippet.internal
    if r.alternative_is_rewritten and not real_was_rewritten then
        return true
    end
    -- Look for a zone that would count an alternative path, but does not count the real request.
    local counted = r.snippet and limit_zones(r) or EMPTY
    for zone in pairs(r.alternative_zones or EMPTY) do
        if not counted[zone] then
            return true
        end
    end
    return false
end

--- Run the snippet on an alternative path. Also record on the real request whether that path would be rewritten and which
-- limits would count it. The ambiguous-path check (route/protection/ambiguity.lua) later evaluates that by calling real:evades().
-- @tparam function run_program the interpreter, flow.route
-- @tparam table r a throwaway request with the alternative path; r.served is the real request
-- @tparam boolean has_trusted_proxies whether the gateway trusts any proxy's forwarding headers
-- @treturn boolean true if the snippet would respond itself instead of passing the request on
function _M.refuses(run_program, conf, r, has_trusted_proxies)
    local real = r.served
    local path_before_run = r.path
    disable_side_effects(r)
    -- Give the dry run the real request's context.
    r.carried = real.carried -- the snippet's state from before a rewrite to this route
    r.removed = real.removed -- forged headers that the proxy has removed
    r.withheld = real.withheld -- credentials that the proxy has removed
    local asks_for_certificate = real.route.steps and real.route.steps.client_certificate
    -- Note whether the client has sent a TLS certificate. nginx reports "NONE" if it has not.
    r.client_certificate = asks_for_certificate and (r.get("ssl_client_verify") or "NONE") ~= "NONE"

    -- Start with a fresh interpreter state.
    r.snippet = {
        scope = conf.program.paths, -- the current block; at first, the block for the Ingress's own paths
        values = {}, -- the variables
        lists = {}, -- the allow/deny lists to check
        copied = 0, -- the bytes read so far
        asked = r.path, -- the requested path
        internal = real.carried ~= nil, -- whether the request has been rewritten
    }
    local carried_values = real.carried and real.carried.values
    for name, value in pairs(carried_values or EMPTY) do
        r.snippet.values[name] = value
    end
    original_headers.begin(r, conf.program, has_trusted_proxies) -- lets rules see the removed headers
    -- Run the actions and the allow/deny lists. If the alternative path passes both, note the limits that it would then meet.
    local stopped = run_program(conf, r) or access.check(conf, r)
    if not stopped then
        real.alternative_zones = real.alternative_zones or {}
        for zone in pairs(limit_zones(r)) do
            real.alternative_zones[zone] = true
        end
    end
    real.alternative_is_rewritten = real.alternative_is_rewritten or r.path ~= path_before_run
    real.evades = evades
    return r.refused == true
end

return _M
