--- Answers of authentication servers, shared by the workers. Keys are keyed hashes, so the dict
-- holds no credentials of clients. When it is full, the answers that were used last stay.
local cjson = require "cjson.safe"
local template = require "headgate.template"

local find, gmatch, lower, match = string.find, string.gmatch, string.lower, string.match
local concat, min = table.concat, math.min

local _M = {}

local NONE = {}
local MAX_BYTES = 16 * 1024

--- Make the function that gives the key of a request. It gives nil if the key has variables and
-- all are empty: such a client is identified by something else, and must not speak for others.
-- @tparam string text a template
function _M.key_reader(text)
    local constant, filled = not find(text, "$", 1, true), false
    local fill = template.compile(text, nil, function(value)
        filled = filled or value ~= ""
        return #value .. ":" .. value -- "ab" and "c" differ from "a" and "bc"
    end)
    return function(r)
        filled = constant
        local key = fill(r)
        return filled and key or nil
    end
end

--- How long an answer may be kept. Its headers can shorten the time.
-- @tparam table times pairs of a status (0: any) and milliseconds
-- @tparam table answer of http_client.lua
-- @treturn number seconds; 0 if it must not be kept
function _M.lifetime(times, answer)
    local headers = answer.headers
    local control = lower(concat(headers["cache-control"] or NONE, ","))
    if headers["set-cookie"] or find(control, "no%-cache") or find(control, "no%-store")
        or find(control, "private") then
        return 0
    end
    for name in gmatch(lower(concat(headers.vary or NONE, ",")), "[^%s,]+") do
        if name ~= "accept-encoding" and name ~= "origin" then
            return 0
        end
    end
    local age = match(control, "s%-maxage=(%d+)") or match(control, "max%-age=(%d+)")
    for _, time in ipairs(times) do
        if time[1] == answer.status or time[1] == 0 then
            return min(time[2] / 1000, tonumber(age) or math.huge)
        end
    end
    return 0
end

--- @treturn table|nil the verdict
function _M.get(dict, key)
    local text = dict:get(key)
    return text and cjson.decode(text)
end

--- Keep a verdict, if there is room.
function _M.set(dict, key, verdict, seconds)
    local text = seconds > 0 and cjson.encode(verdict)
    if text and #text <= MAX_BYTES then
        dict:set(key, text, seconds)
    end
end

return _M
