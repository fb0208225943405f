--- Prevents clients from bypassing the rules of an nginx configuration snippet with an ambiguous path. A backend may interpret a path
-- differently than nginx does, for example /admin;x as /admin. This module runs the compiled snippet (model.Program in Go) on such an
-- alternative path, to see whether it would be rejected. The dry run does not change the real request, and sends and counts nothing.
local access = require "headgate.filter.snippet.access"
local original_headers = require "headgate.filter.snippet.claims"
local text = require "headgate.pdk.text"

local ipairs, lower, match, toggle_slash = ipairs, string.lower, string.match, text.other_ending

local _M = {}

local NONE = {}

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
    function r.alike(value, other)
        return path_values[value] and (lower(value) == lower(other)
            or lower(toggle_slash(value)) == lower(other))
    end
end

--- Replace the methods of the request `r` that have side effects. Methods that would send a response set r.refused instead.
local function disable_side_effects(r)
    local get = r.get
    local query = match(get("request_uri"), "%?.*") or ""
    local target = text.encode(r.path, "[^!-~]") .. query
    local overrides = { uri = r.path, document_uri = r.path, request_uri = target }
    r.answer, r.respond, r.redirect, r.fail = refuse, refuse, refuse, refuse
    r.restart, r.set_path, r.set_query = return_true, set_path, noop
    r.get = function(name) return overrides[name] or get(name) end
    if r.loose then
        match_paths_loosely(r, { [r.path] = true, [target] = true })
    end
end

--- Return the set of limit_req and limit_conn zones that count a request, each as "NAMESPACE ZONE".
local function limit_zones(r)
    local set = {}
    for _, scope in ipairs({ r.snippet.scope, r.route.steps.rules.program.paths }) do
        for _, list in ipairs({ scope.rates or NONE, scope.inFlight or NONE }) do
            for _, limit in ipairs(list) do
                set[r.route.made_by[2] .. " " .. limit.zone] = true
            end
        end
    end
    return set
end

--- Report whether the real request escapes a rule that applies to an alternative path: a rewrite, for example to a login page, or a limit.
local function evades(r)
    if r.diverts and not (r.snippet or NONE).internal then
        return true
    end
    local counted = r.snippet and limit_zones(r) or NONE
    for zone in pairs(r.zones or NONE) do
        if not counted[zone] then
            return true
        end
    end
    return false
end

--- Run the snippet on an alternative path. Also record on the real request whether that path would be rewritten (diverts) and which
-- limits would count it (zones), for a later call of r.evades.
-- @tparam function run_program the interpreter, flow.route
-- @tparam table r a throwaway request with the alternative path; r.served is the real request
-- @tparam boolean has_trusted_proxies whether the gateway trusts any proxy's forwarding headers
-- @treturn boolean true if the snippet would respond itself instead of passing the request on
function _M.refuses(run_program, conf, r, has_trusted_proxies)
    local real, path = r.served, r.path
    disable_side_effects(r)
    r.carried = real.carried
    r.removed = real.removed
    r.withheld = real.withheld
    r.client_certificate = (real.route.steps or NONE).client_certificate
        and (r.get("ssl_client_verify") or "NONE") ~= "NONE"
    r.snippet = {
        scope = conf.program.paths, values = {}, lists = {}, copied = 0, asked = r.path,
        internal = real.carried ~= nil,
    }
    for name, value in pairs((real.carried or NONE).values or NONE) do
        r.snippet.values[name] = value
    end
    original_headers.begin(r, conf.program, has_trusted_proxies)
    if not run_program(conf, r) and not access.check(conf, r) then
        real.zones = real.zones or {}
        for zone in pairs(limit_zones(r)) do
            real.zones[zone] = true
        end
    end
    real.diverts, real.evades = real.diverts or r.path ~= path, evades
    return r.refused == true
end

return _M
