--- Refuses the requests that reach a route although another rule protects them (model.Closing,
-- "closings" on the wire). The daemon decides which those are; this module only matches them.
local conditions = require "headgate.route.matching.conditions"
local covers = require("headgate.route.matching").covers
local loose = require "headgate.route.protection.loose"
local other_ending = require("headgate.http.text").other_ending
local rewrite = require "headgate.http.rewrite"

local byte, lower, sub = string.byte, string.lower, string.sub
local ipairs, tonumber = ipairs, tonumber

local _M = {}

local NONE = {}
local STAR, UNIX = byte("*"), byte("u")
-- The regex of a Gateway API route turns the option "i" off.
local REGEX_OPTIONS = rewrite.REGEX_OPTIONS

--- Prepare the deny prefixes of a pushed route.
function _M.build(list)
    for _, closing in ipairs(list) do
        closing.holds = conditions.compile(closing)
        for _, except in ipairs(closing.except) do
            except.holds = conditions.compile(except)
        end
        closing.route = {
            unavailable = true, protected = true, source = closing.source,
            rule = {
                type = closing.type, path = closing.path, when = conditions.describe(closing),
            },
        }
    end
    return list
end

local function matches(m, rule, path)
    local found
    if rule.type == "regex" then
        local _, err
        found, _, err = m.re_find(path, rule.path, REGEX_OPTIONS)
        m.failure = m.failure or err
    else
        found = covers(rule, path)
    end
    return found and (not rule.holds or rule.holds(m))
end

--- A connection that comes through a unix socket names its destination in a PROXY header.
local function port_of(get)
    local unix = byte(get("server_addr") or "") == UNIX
    return tonumber(get(unix and "proxy_protocol_server_port" or "server_port") or "")
end

local function matches_loosely(m, rule, path)
    local caseless = {
        type = rule.type, holds = rule.holds,
        path = rule.type == "regex" and loose.caseless(rule.path) or lower(rule.path),
    }
    return matches(m, caseless, lower(path))
        or matches(m, caseless, other_ending(lower(path)))
end

local function has_name(wanted, name)
    return name == wanted or byte(wanted) == STAR and sub(name, 1 - #wanted) == sub(wanted, 2)
end

local function applies(m, closing, path, reading)
    local has = reading.loose and matches_loosely or matches
    if closing.port and (port_of(m.get) or closing.port) ~= closing.port
        or closing.host and not has_name(closing.host, reading.name or m.get("host") or "")
        or not has(m, closing, path) then
        return false
    end
    for _, except in ipairs(closing.except) do
        if has(m, except, path) then
            return false
        end
    end
    return true
end

--- Find the closed route that replaces a route with deny prefixes for the current request.
-- @tparam table m the matcher of matching.lua
-- @tparam table|nil reading of ambiguity.lua: name, in place of $host; loose
-- @treturn table|nil
function _M.find(m, route, path, reading)
    m.header, m.query, m.failure = false, false, false
    for _, closing in ipairs(route.closings) do
        if applies(m, closing, path, reading or NONE) or m.failure then
            return closing.route
        end
    end
    return nil
end

return _M
