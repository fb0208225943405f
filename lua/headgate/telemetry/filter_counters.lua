--- The counters of filters, such as the requests that a policy has refused. A series is one number
-- in the dict of the metrics, from its first count until nginx ends. Each family numbers its
-- series, so that a scrape need not search the dict.
local families = require "headgate.telemetry.families"
local tally = require "headgate.shared.tally"

local _M = {}

local ESCAPES = { ["\\"] = "\\\\", ['"'] = '\\"', ["\n"] = "\\n" }

local LABELS = {}
for _, family in ipairs(families) do
    LABELS[family[1]] = family[3]
end

--- Write the value of a label as the exposition format wants it.
function _M.escape(value)
    return (string.gsub(value, '[\\"\n]', ESCAPES))
end

--- Make the counter of one series.
-- @tparam table dict of the metrics
-- @tparam string name of a family, without "headgate_proxy_"
-- @tparam string ... the values of its labels
-- @treturn function function(amount) adds that, or one
function _M.new(dict, name, ...)
    local family, values, labels = "headgate_proxy_" .. name, { ... }, {}
    for label in assert(LABELS[family], "no such metric"):gmatch("[%w_]+") do
        labels[#labels + 1] = label .. '="' .. _M.escape(values[#labels + 1]) .. '"'
    end
    local series = #labels == 0 and family or family .. "{" .. table.concat(labels, ",") .. "}"
    return function(amount)
        local n = tally(dict, series)
        if n == 1 then
            local number = tally(dict, "series of " .. family)
            n = number and dict:safe_add(family .. "/" .. number, series)
            if not n then
                dict:delete(series)
            end
        end
        if not n then
            dict:incr("dropped", 1)
        elseif amount and amount > 1 then
            dict:incr(series, amount - 1)
        end
    end
end

--- List the series of a family, each as a line of the exposition format.
function _M.lines(dict, family)
    local lines = {}
    for number = 1, dict:get("series of " .. family) or 0 do
        local series = dict:get(family .. "/" .. number)
        if series then
            lines[#lines + 1] = series .. " " .. dict:get(series) .. "\n"
        end
    end
    return lines
end

return _M
