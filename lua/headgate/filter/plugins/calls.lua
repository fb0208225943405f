--- The HTTP client of Lua plugins. A plugin may call only the URLs in its configuration, which the daemon has resolved and validated
-- (plugins.Endpoint in Go).
--
-- The module `budget` limits a plugin's CPU time. budget.run calls plugin code under that limit, and returns results like pcall.
-- budget.blame raises an error at the plugin's line, budget.stop aborts the plugin, and budget.wait calls a function that may yield.
--
-- `state` is the plugin's state for one request, or for one run of its periodic background task:
--   r              the request object
--   hook           the name of the running plugin function, such as "access" or "task"; false while none runs
--   use.endpoints  the allowed servers, by URL. Each has the URL's `host` and `target` (path and query); `to` says how to connect.
--   entry          has the name of the plugin's `policy`, and a `title` for logs
local budget = require "headgate.filter.plugins.budget"
local decode_json = require("headgate.filter.plugins.library").decode_json
local headers = require "headgate.pdk.headers"
local http = require "headgate.pdk.http"
local splitters = require "headgate.filter.plugins.splitters"

local _M = {}

-- The most calls that a plugin may make during one request, or one run of its task.
local MAX_CALLS = 16
local DEFAULT_TIMEOUT, MAX_TIMEOUT = 5, 60
-- The most background requests (r:send) in flight per worker. Each uses one of nginx's 256 timers, which other features need too. A
-- namespace gets another slot only while it holds fewer than are free. So its slow servers can occupy at most half of the slots.
local MAX_IN_FLIGHT = 64
-- While a task reads a long response, it pauses after each time slice, so that the worker can serve requests.
local SLICE_SECONDS, PAUSE_SECONDS = 0.002, 0.001

local OPTION_TYPES = {
    method = "string", path = "string", query = "string", headers = "table", body = "string",
    timeout = "number",
}

--- @treturn string|nil an error message if the options of a request are invalid
local function validate_options(options)
    if type(options) ~= "table" then
        return "the request is not a table"
    end
    for name, value in pairs(options) do
        if type(value) ~= OPTION_TYPES[name] then
            return ("%s is not a %s"):format(tostring(name), OPTION_TYPES[name] or "field of a request")
        end
    end
    for name, value in pairs(options.headers or {}) do
        if type(name) ~= "string" or not name:find("^[%w_-]+$") or type(value) ~= "string" then
            return "headers must have valid names, and strings as values"
        end
    end
    if options.timeout and not (options.timeout > 0 and options.timeout <= MAX_TIMEOUT) then
        return "timeout is not between 0 and " .. MAX_TIMEOUT .. " seconds"
    end
    local path = options.path or ""
    -- The path must not escape from the configured URL. So reject ".." segments, also if they are percent-encoded or followed by ";".
    local decoded = path:lower():gsub("%%2e", "."):gsub("%%2f", "/")
    local has_parent_segment = (decoded .. "/"):find("/%.%.[/;]")
    if path:find("^[^/]") or path:find("?", 1, true) or has_parent_segment then
        return "path must begin with /, and have neither ? nor .. in it"
    end
end

-- Append the plugin's path and query to the path and query of the configured URL.
local function target_of(endpoint, options)
    local path, query = endpoint.target:match("^([^?]*)%??(.*)")
    if options.path then
        path = path:gsub("/$", "") .. options.path
    end
    if options.query then
        local separator = query == "" and "" or "&"
        query = query .. separator .. options.query
    end
    return query == "" and path or path .. "?" .. query
end

local function has_no_body(request, response)
    return request.method == "HEAD" or response.status == 204 or response.status == 304
end

--- Report whether a task must stop because its worker is exiting. After a reload, a new worker runs the task, and the two must not
-- write at the same time.
local function task_must_stop(state)
    return state.hook == "task" and ngx.worker.exiting()
end

--- Wrap the plugin's callback `f` for the items of a streamed response. Each item gets a fresh CPU budget.
-- @treturn function the callback for a splitter (splitters.lua). It returns an error message to stop reading, and saves an error of
-- the plugin in state.item_error.
local function item_runner(pdk, state, f)
    local slice_began = pdk.now()
    return function(item, name)
        ngx.update_time()
        if pdk.now() - slice_began >= SLICE_SECONDS then
            ngx.sleep(PAUSE_SECONDS)
            slice_began = pdk.now()
        end
        if ngx.worker.exiting() then
            return "the worker is shutting down"
        end
        -- This callback runs inside budget.wait, which has cleared state.hook. Set it again while the plugin's own code runs.
        state.hook = "task"
        local ok, why = budget.run(false, f, item, name) -- false: always enforce the budget
        state.hook = false
        if ok then
            state.item_error = nil
        else
            state.item_error = why
        end
        return state.item_error
    end
end

--- @treturn table
--   call(state, url, options): sends a request, and returns the response
--   send(state, url, options): sends a request in the background
--   each_item, each_line(state, url, options, f): call f for each JSON item or line of the response
function _M.new(pdk)
    local ngx = ngx
    local in_flight = 0 -- the number of running background requests
    local by_namespace = {} -- the same number for each namespace
    local self = {}

    --- @return the upstream and the request, or nil and an error
    local function build_request(state, url, options)
        local r = state.r
        local endpoint = state.use.endpoints[url]
        if not endpoint then
            budget.blame("the URL is not a value of type url in the configuration")
        end
        options = options or {}
        local problem = validate_options(options)
        if problem then
            budget.blame(problem)
        end
        state.calls = (state.calls or 0) + 1
        if state.calls > MAX_CALLS then
            budget.stop("it makes more than " .. MAX_CALLS .. " calls for one request")
        end
        r:refresh() -- pick up any newer configuration
        local upstream = r:upstream(endpoint.to.upstream)
        -- The value for the CDN-Loop header. It is empty if the request is already in a loop.
        local cdn_loop = state.hook == "task" and "headgate" or r.get("hg_loop")
        if not upstream then
            return nil, "it has no endpoints"
        elseif cdn_loop == "" then
            return nil, "it leads back to the gateway"
        end
        local fields = {}
        for name, value in pairs(options.headers or {}) do
            fields[name:lower()] = value
        end
        fields.host = endpoint.host
        fields["cdn-loop"] = upstream.outside and cdn_loop or nil -- only for a server outside the cluster
        local default_method = options.body and "POST" or "GET"
        local method = options.method or default_method
        local request = http.request(endpoint.to, method, target_of(endpoint, options), fields)
        request.body = options.body
        request.timeout = options.timeout or DEFAULT_TIMEOUT
        r:permit(request, "own_request") -- pdk.call sends only requests with a declared purpose
        return upstream, request
    end

    local function send_and_wait(state, upstream, request)
        local response, err = budget.wait(state, pdk.call, upstream, request)
        if task_must_stop(state) then
            budget.stop()
        end
        return response, err
    end

    function self.call(state, url, options)
        local upstream, request = build_request(state, url, options)
        if not upstream then
            return nil, request -- `request` holds the error message in this case
        end
        local response, err = send_and_wait(state, upstream, request)
        if not response then
            return nil, err
        end
        if not response.body and not has_no_body(request, response) then
            return nil, "the body of the answer is incomplete, or larger than 256 KiB"
        end
        local fields = {}
        for name, values in pairs(response.headers) do
            fields[name] = headers.joined(name, values)
        end
        return { status = response.status, headers = fields, body = response.body or "" }
    end

    --- Make a method that reads a response of any length, and calls a function for each item.
    -- @tparam function new_splitter creates the parser that splits the body into items
    local function streaming_method(new_splitter)
        return function(state, url, options, f)
            if type(f) ~= "function" then
                budget.blame("the third argument is not a function")
            end
            local upstream, request = build_request(state, url, options)
            if not upstream then
                return nil, request -- the error message
            end
            local splitter = new_splitter(item_runner(pdk, state, f), decode_json)
            local failure
            request.max_answer = math.huge -- the timeout ends an endless response
            -- The sink receives the body in chunks, and returns whether to continue. splitter.feed returns an error message or nil.
            function request.sink(chunk, response)
                if response.status >= 300 then
                    return false
                end
                failure = splitter.feed(chunk)
                return not failure
            end
            local response, err = send_and_wait(state, upstream, request)
            if not response or failure then
                failure = failure or err
            elseif response.status >= 300 then
                failure = "the response has the status " .. response.status
            elseif response.body then
                -- The sink has received the data, so response.body only signals that the body is complete. Parse what the splitter
                -- still holds, which may run the callback and yield.
                failure = budget.wait(state, splitter.finish)
            elseif not has_no_body(request, response) then
                failure = "the response has broken off, or has taken longer than the timeout"
            end
            if state.item_error then
                budget.stop(state.item_error)
            end
            if failure then
                return nil, failure
            end
            return true, nil
        end
    end

    self.each_item = streaming_method(splitters.json_items)
    self.each_line = streaming_method(splitters.lines)

    -- The timer callback that sends a background request, and then frees its slot.
    local function deliver(_, namespace, title, upstream, request)
        local ok, response, err = pcall(pdk.call, upstream, request)
        local held = by_namespace[namespace] - 1
        by_namespace[namespace] = held > 0 and held or nil
        in_flight = in_flight - 1
        if not ok then
            err = response -- the error that pcall has caught
        end
        if not ok or not response or response.status >= 400 then
            ngx.log(ngx.WARN, title, ": r:send has failed: ", err or ("the answer is " .. response.status))
        end
    end

    function self.send(state, url, options)
        local namespace = state.entry.policy:match("^[^/]*")
        local held = by_namespace[namespace] or 0
        local upstream, request = build_request(state, url, options)
        if not upstream then
            return nil, request -- the error message
        elseif held >= MAX_IN_FLIGHT - in_flight then
            return nil, "too many requests are under way"
        end
        local ok, err = pdk.later(0, deliver, namespace, state.entry.title, upstream, request)
        if not ok then
            return nil, err
        end
        in_flight = in_flight + 1
        by_namespace[namespace] = held + 1
        return true
    end

    return self
end

return _M
