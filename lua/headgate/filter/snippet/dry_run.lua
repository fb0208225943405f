--- Runs a model.Program on another reading of a request's path, to see whether it would refuse
-- that. Nothing of the request changes, and nothing is sent or counted.
local access = require "headgate.filter.snippet.access"
local claims = require "headgate.filter.snippet.claims"
local text = require "headgate.pdk.text"

local ipairs, lower, match, other_ending = ipairs, string.lower, string.match, text.other_ending

local _M = {}

local NONE = {}

local function nothing() end
local function done() return true end
local function set_path(r, path) r.path = path end

local function refuse(r)
    r.refused = true
    return true
end

--- Let conditions on the path disregard letter case and a trailing slash.
-- @tparam table of_path set of the values that are the path
local function loosen(r, of_path)
    local re = r.re
    r.re = { match = function(subject, pattern, options)
        if not of_path[subject] then
            return re.match(subject, pattern, options)
        end
        local groups, err = re.match(subject, pattern, options .. "i")
        if groups or err then
            return groups, err
        end
        local path, query = match(subject, "^([^?]*)(.*)")
        return re.match(other_ending(path) .. query, pattern, options .. "i")
    end }
    function r.alike(value, other)
        return of_path[value] and (lower(value) == lower(other)
            or lower(other_ending(value)) == lower(other))
    end
end

--- Cut a request off from nginx. Whatever would answer it sets r.refused instead.
local function isolate(r)
    local get = r.get
    local query = match(get("request_uri"), "%?.*") or ""
    local target = text.encode(r.path, "[^!-~]") .. query
    local own = { uri = r.path, document_uri = r.path, request_uri = target }
    r.answer, r.respond, r.redirect, r.fail = refuse, refuse, refuse, refuse
    r.restart, r.set_path, r.set_query = done, set_path, nothing
    r.get = function(name) return own[name] or get(name) end
    if r.loose then
        loosen(r, { [r.path] = true, [target] = true })
    end
end

--- The zones that count a request.
local function zones(r)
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

--- Would another reading have been rewritten, perhaps to a login page, or counted in a zone, while
-- the request itself is not?
local function evades(r)
    if r.diverts and not (r.snippet or NONE).internal then
        return true
    end
    local own = r.snippet and zones(r) or NONE
    for zone in pairs(r.zones or NONE) do
        if not own[zone] then
            return true
        end
    end
    return false
end

--- Run the program.
-- @tparam function route of flow.lua
-- @tparam table r a request of filters.lua that is made for this; served: the real one
-- @tparam boolean doubted as for claims.begin
-- @treturn boolean true if the reading would be answered
function _M.refuses(route, conf, r, doubted)
    local served, path = r.served, r.path
    isolate(r)
    r.carried = served.carried
    r.removed = served.removed
    r.withheld = served.withheld
    r.client_certificate = (served.route.steps or NONE).client_certificate
        and (r.get("ssl_client_verify") or "NONE") ~= "NONE"
    r.snippet = {
        scope = conf.program.paths, values = {}, lists = {}, copied = 0, asked = r.path,
        internal = served.carried ~= nil,
    }
    for name, value in pairs((served.carried or NONE).values or NONE) do
        r.snippet.values[name] = value
    end
    claims.begin(r, conf.program, doubted)
    if not route(conf, r) and not access.check(conf, r) then
        served.zones = served.zones or {}
        for zone in pairs(zones(r)) do
            served.zones[zone] = true
        end
    end
    served.diverts, served.evades = served.diverts or r.path ~= path, evades
    return r.refused == true
end

return _M
