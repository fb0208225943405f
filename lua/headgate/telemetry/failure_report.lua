--- Reports failed requests to the daemon, which logs them and shows them in Events and commands (sync/telemetry/traffic).
-- The requests with the same route and the same reason of failure form a group. Once a second, a worker sends one line of JSON for each
-- group. The line has the number of requests, the endpoints that failed, and details of the first few requests (the samples).

local CLASS_BY_REASON = require("headgate.telemetry.reason_list").requests
local outbox = require "headgate.telemetry.outbox"

local _M = {}

-- These limits apply to one worker and one second. Each class of reasons is counted separately, so that the 404s of a scanner cannot hide
-- an outage. The limits do not affect the metrics, which count every failure.
local MAX_GROUPS = 200
local MAX_SAMPLES = 20
local MAX_SAMPLES_PER_GROUP = 5
-- The strings in a sample come from clients, so they are truncated.
local MAX_TEXT_BYTES = 200

function _M.new(deps)
    local get = deps.get
    -- The groups since the last flush, by "<reason> <route>". The key of an overflow group (see find_group) is only the reason.
    local groups = {}
    -- For each class, the numbers of groups and samples since the last flush.
    local usage_by_class = {}
    local self = {}

    local function truncated_variable(variable)
        return (get(variable) or ""):sub(1, MAX_TEXT_BYTES)
    end

    local function new_sample(status)
        return {
            status = status,
            method = truncated_variable("request_method"),
            host = truncated_variable("host"),
            -- Queries and path parameters, such as ";jsessionid=", can hold credentials.
            path = truncated_variable("request_uri"):match("^[^?#;]*"),
            requestID = truncated_variable("headgate_request_id"),
            -- $headgate_failed_at lists the endpoints that have failed, separated by spaces.
            endpoint = (get("headgate_failed_at") or ""):match("%S*$"),
            client = truncated_variable("remote_addr"),
        }
    end

    --- Once a class has MAX_GROUPS groups, all further routes share one overflow group for each reason.
    local function find_group(reason, class_usage)
        local route = deps.label() or ""
        local key = reason .. " " .. route
        if not groups[key] and class_usage.groups >= MAX_GROUPS then
            groups[reason] = groups[reason] or { reason = reason, overflow = true, count = 0 }
            return groups[reason]
        elseif not groups[key] then
            class_usage.groups = class_usage.groups + 1
            groups[key] = { route = route, reason = reason, count = 0 }
        end
        return groups[key]
    end

    function self.add(status, reason)
        local class = CLASS_BY_REASON[reason]
        local class_usage = usage_by_class[class] or { groups = 0, samples = 0 }
        usage_by_class[class] = class_usage
        local group = find_group(reason, class_usage)
        group.count = group.count + 1
        if class == "fault" then
            local failed_endpoints = get("headgate_failed_at") or ""
            for endpoint in failed_endpoints:gmatch("%S+") do
                group.endpoints = group.endpoints or {}
                group.endpoints[endpoint] = true
            end
        end
        local has_room = group.count <= MAX_SAMPLES_PER_GROUP and class_usage.samples < MAX_SAMPLES
        -- A request that is excluded from the access log ($headgate_log is "0") is never used as a sample.
        if has_room and get("headgate_log") ~= "0" then
            class_usage.samples = class_usage.samples + 1
            group.samples = group.samples or {}
            table.insert(group.samples, new_sample(status))
        end
        if deps.exiting() then -- no timer will call flush() in a worker that is shutting down
            self.flush()
        end
    end

    function self.flush()
        if next(groups) == nil then
            return
        end
        local lines = {}
        for _, group in pairs(groups) do
            group.second = math.floor(deps.now())
            lines[#lines + 1] = deps.encode(group)
        end
        groups = {}
        usage_by_class = {}
        outbox.put(deps.dict, table.concat(lines, "\n") .. "\n")
    end

    return self
end

return _M
