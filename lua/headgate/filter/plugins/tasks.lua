--- Runs the hook "task" of plugins periodically, once on each host for each policy that uses them.
--
-- The daemon pushes the list of tasks (plugins.TaskList), so they need no request to start. Only
-- the first worker runs them. When a task is due stands in the store, so that it survives a reload
-- and the death of that worker.
local budget = require "headgate.filter.plugins.budget"

local _M = {}

local LIST = "plugin-tasks"
-- The seconds until the next run, if the task returns none and if it fails.
local DEFAULT_SECONDS, RETRY_SECONDS, MOST_SECONDS = 60, 10, 86400
-- While a task runs, it is postponed by this much each second. If its worker dies, it is due again.
local LEASE_SECONDS = 10
-- Each running task takes one of the worker's 256 timers. A namespace may have as many as are free.
local MOST_RUNNING = 32
-- These bound the failures in the report of the worker, which is kept in a small shared dict.
local MAX_REPORTED, MAX_ERROR_BYTES = 10, 200

--- @tparam table o load: function(entry, r) loads an entry's code and configuration; prepare:
--   function(entry) adds its title and store; view_mt: see view.lua
-- @treturn function call it once a second
function _M.new(pdk, o)
    local ngx = ngx
    local lists = pdk.setting(function(list) return list.names end)
    local entries = pdk.setting(function(entry, name)
        entry.due_key, entry.namespace = "due " .. name, entry.policy:match("^[^/]*")
        o.prepare(entry)
        return entry
    end)
    -- By title, so that two versions of a plugin never work on its shared values at the same time.
    local running = {}

    local function postpone(entry, seconds)
        entry.store:set(entry.due_key, pdk.now() + seconds, seconds + LEASE_SECONDS)
    end

    --- @return the seconds until the next run, or nil and an error
    local function call_hook(entry)
        local state = { r = pdk.background(), entry = entry, use = entry.used, hook = "task" }
        local ok, result = budget.run(entry.loaded.finite, entry.loaded.task,
            setmetatable({ state }, o.view_mt), entry.used.config)
        state.hook = false
        if not ok then
            return nil, result
        elseif result == nil then
            return DEFAULT_SECONDS
        elseif type(result) ~= "number" or not (result >= 1 and result <= MOST_SECONDS) then
            return nil, "the hook task must return nothing, or from 1 to 86400 seconds"
        end
        return result
    end

    local function run(premature, entry)
        local seconds, err
        if not premature then
            seconds, err = call_hook(entry)
        end
        running[entry.title] = nil
        if premature or ngx.worker.exiting() then -- a reload: the new worker takes over at once
            return entry.store:delete(entry.due_key)
        end
        postpone(entry, seconds or RETRY_SECONDS)
        if err then
            ngx.log(ngx.ERR, entry.title, " has failed: task: ", (err:gsub("%c", " ")))
        elseif not entry.succeeds then -- `headgate plugin test` waits for this line
            ngx.log(ngx.NOTICE, entry.title, ": the task has succeeded")
        end
        entry.succeeds = not err
        entry.last_error = err and err:sub(1, MAX_ERROR_BYTES)
    end

    local function has_room(namespace)
        local all, own = 0, 0
        for _, entry in pairs(running) do
            all, own = all + 1, own + (entry.namespace == namespace and 1 or 0)
        end
        return own < MOST_RUNNING - all
    end

    local function start_if_due(entry, r)
        if running[entry.title] or (entry.store:get(entry.due_key) or 0) > pdk.now() then
            return
        end
        if has_room(entry.namespace) and (entry.used or o.load(entry, r))
            and pdk.later(0, run, entry) then
            running[entry.title] = entry
        end
    end

    return function()
        if ngx.worker.id() ~= 0 then
            return
        end
        local r = pdk.background()
        local failures, failure_count = {}, 0
        for _, name in ipairs(lists:get(LIST, r.stamp) or {}) do
            local entry = entries:get(name, r.stamp)
            if entry then
                start_if_due(entry, r)
                if entry.last_error and failure_count < MAX_REPORTED then
                    failures[entry.title] = entry.last_error
                    failure_count = failure_count + 1
                end
            end
        end
        pdk.report_tasks(failure_count > 0 and failures or nil)
        for _, entry in pairs(running) do
            postpone(entry, LEASE_SECONDS)
        end
    end
end

return _M
