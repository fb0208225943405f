--- Prometheus counters that filters increment, such as the number of requests that a policy has rejected.
-- A "family" is a metric, and a "series" is that metric with one combination of label values. Each series is one number in the shared
-- metrics dict, and expires with the object that it names. Its key is the series as Prometheus writes it.
-- The keys "<family>/1", "<family>/2" and so on list the series of a family, so that a scrape need not scan the dict. For example, a family
-- with one series has these keys and values:
--
--   headgate_proxy_tls_failures_total{reason="x"}   7, the value of the counter
--   series of headgate_proxy_tls_failures_total     1, the length of the list
--   headgate_proxy_tls_failures_total/1             the key of that counter
local DROPPED_KEY = require("headgate.telemetry.series_store").DROPPED_KEY
local families = require "headgate.telemetry.families"
local increment = require "headgate.shared.tally"

local _M = {}

local ESCAPES = { ["\\"] = "\\\\", ['"'] = '\\"', ["\n"] = "\\n" }

local LABELS = {}
for _, family in ipairs(families) do
    local name, label_names = family[1], family[3]
    LABELS[name] = label_names
end

function _M.escape(value)
    return (string.gsub(value, '[\\"\n]', ESCAPES))
end

--- @tparam string name the metric's name, without "headgate_proxy_"
function _M.new(dict, name, ...)
    local family = "headgate_proxy_" .. name
    local label_names = assert(LABELS[family], "no such metric")
    local values = { ... }
    local labels = {}
    for label in label_names:gmatch("[%w_]+") do
        local i = #labels + 1
        labels[i] = label .. '="' .. _M.escape(values[i]) .. '"'
    end
    local series = family
    if #labels > 0 then
        series = family .. "{" .. table.concat(labels, ",") .. "}"
    end
    return function(amount)
        -- Add only 1 at first, and the rest of the amount below. The worker that sees the result 1 then knows that it has created the
        -- series, and lists the series under its family.
        local value = increment(dict, series)
        local is_stored = value ~= nil
        if value == 1 then
            local number = dict:lpop("free of " .. family) or increment(dict, "series of " .. family)
            is_stored = number and dict:safe_add(family .. "/" .. number, series)
            if not is_stored then
                dict:delete(series) -- no scrape would find an unlisted series, so let the next call start again
            end
        end
        if not is_stored then
            dict:incr(DROPPED_KEY, 1)
        elseif amount and amount > 1 then
            dict:incr(series, amount - 1)
        end
    end
end

function _M.lines(dict, family)
    local lines = {}
    for number = 1, dict:get("series of " .. family) or 0 do
        local series = dict:get(family .. "/" .. number)
        local value = series and dict:get(series)
        if value then
            lines[#lines + 1] = series .. " " .. value .. "\n"
        end
    end
    return lines
end

function _M.all(dict)
    local all = {}
    for family in pairs(LABELS) do
        for number = 1, dict:get("series of " .. family) or 0 do
            local key = dict:get(family .. "/" .. number)
            if key then
                all[#all + 1] = { family = family, number = number, key = key }
            end
        end
    end
    return all
end

--- The next increment creates a deleted series again.
function _M.delete(dict, series)
    local place = series.family .. "/" .. series.number
    if dict:get(place) == series.key then
        dict:delete(place)
        dict:delete(series.key)
        dict:rpush("free of " .. series.family, series.number)
    end
end

return _M
