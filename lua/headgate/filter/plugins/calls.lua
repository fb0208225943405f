--- Sends the HTTP requests of plugins. They go only to the URLs of a plugin's configuration, which
-- the daemon has resolved and checked (plugins.Endpoint).
local budget = require "headgate.filter.plugins.budget"
local decode_json = require("headgate.filter.plugins.library").decode_json
local headers = require "headgate.pdk.headers"
local http = require "headgate.pdk.http"
local splitters = require "headgate.filter.plugins.splitters"

local _M = {}

-- For one plugin and one request, or one run of its task.
local MOST_CALLS = 16
local SECONDS, MOST_SECONDS = 5, 60
-- Requests of r:send that one worker has under way. nginx runs 256 timers at a time, which others
-- need too. A namespace may have as many as are free, so one with slow servers leaves room.
local MOST_SENT = 64
-- A task that reads a long response lets the worker serve requests after this many seconds.
local TURN_SECONDS, PAUSE_SECONDS = 0.002, 0.001

local FIELDS = {
    method = "string", path = "string", query = "string", headers = "table", body = "string",
    timeout = "number",
}

--- @treturn string|nil what is wrong with the options of a request
local function mistake_in(options)
    if type(options) ~= "table" then
        return "the request is not a table"
    end
    for name, value in pairs(options) do
        if type(value) ~= FIELDS[name] then
            return ("%s is not a %s"):format(tostring(name), FIELDS[name] or "field of a request")
        end
    end
    for name, value in pairs(options.headers or {}) do
        if type(name) ~= "string" or not name:find("^[%w_-]+$") or type(value) ~= "string" then
            return "headers must have valid names, and strings as values"
        end
    end
    if options.timeout and not (options.timeout > 0 and options.timeout <= MOST_SECONDS) then
        return "timeout is not between 0 and " .. MOST_SECONDS .. " seconds"
    end
    local path = options.path or ""
    if path:find("^[^/]") or path:find("?", 1, true)
        or (path:lower():gsub("%%2e", "."):gsub("%%2f", "/") .. "/"):find("/%.%.[/;]") then
        return "path must begin with /, and have neither ? nor .. in it"
    end
end

local function target_of(endpoint, options)
    local path, query = endpoint.target:match("^([^?]*)%??(.*)")
    if options.path then
        path = path:gsub("/$", "") .. options.path
    end
    query = query .. (query ~= "" and options.query and "&" or "") .. (options.query or "")
    return query == "" and path or path .. "?" .. query
end

local function has_no_body(request, answer)
    return request.method == "HEAD" or answer.status == 204 or answer.status == 304
end

--- After a reload, the new worker runs the task. The old one must not write beside it.
local function is_retired(state)
    return state.hook == "task" and ngx.worker.exiting()
end

--- Make the function that passes the items of a response to the plugin's function. Each item gets
-- a budget of its own.
-- @treturn function emit of splitters.lua. It notes an error of the plugin in state.item_error
local function item_runner(pdk, state, f)
    local turn_began = pdk.now()
    return function(item, name)
        ngx.update_time()
        if pdk.now() - turn_began >= TURN_SECONDS then
            ngx.sleep(PAUSE_SECONDS)
            turn_began = pdk.now()
        end
        if ngx.worker.exiting() then
            return "the worker is shutting down"
        end
        state.hook = "task" -- budget.wait has cleared it
        local ok, why = budget.run(false, f, item, name)
        state.hook = false
        state.item_error = not ok and why or nil
        return state.item_error
    end
end

--- @treturn table call and send, each function(state, url, options); each_item and each_line, which
--   also take a function. state is that of view.lua
function _M.new(pdk)
    local ngx, sent, sent_by = ngx, 0, {}
    local self = {}

    --- @return the upstream and the request, or nil and an error
    local function prepare(state, url, options)
        local r, endpoint = state.r, state.use.endpoints[url]
        options = options or {}
        local mistake = not endpoint and "the URL is not a value of type url in the configuration"
            or mistake_in(options)
        if mistake then
            budget.blame(mistake)
        end
        state.calls = (state.calls or 0) + 1
        if state.calls > MOST_CALLS then
            budget.stop("it makes more than " .. MOST_CALLS .. " calls for one request")
        end
        r:refresh()
        local upstream = r:upstream(endpoint.to.upstream)
        local rounds = state.hook == "task" and "headgate" or r.get("hg_loop")
        if not upstream or rounds == "" then
            return nil, upstream and "it leads back to the gateway" or "it has no endpoints"
        end
        local fields = {}
        for name, value in pairs(options.headers or {}) do
            fields[name:lower()] = value
        end
        fields.host, fields["cdn-loop"] = endpoint.host, upstream.outside and rounds or nil
        local method = options.method or options.body and "POST" or "GET"
        local request = http.request(endpoint.to, method, target_of(endpoint, options), fields)
        request.body, request.timeout = options.body, options.timeout or SECONDS
        r:permit(request, "own_request")
        return upstream, request
    end

    local function wait_for(state, upstream, request)
        local answer, err = budget.wait(state, pdk.call, upstream, request)
        if is_retired(state) then
            budget.stop()
        end
        return answer, err
    end

    function self.call(state, url, options)
        local upstream, request = prepare(state, url, options)
        if not upstream then
            return nil, request
        end
        local answer, err = wait_for(state, upstream, request)
        if not answer then
            return nil, err
        end
        if not answer.body and not has_no_body(request, answer) then
            return nil, "the body of the answer is incomplete, or larger than 256 KiB"
        end
        local fields = {}
        for name, values in pairs(answer.headers) do
            fields[name] = headers.joined(name, values)
        end
        return { status = answer.status, headers = fields, body = answer.body or "" }
    end

    --- Make a method that reads a response of any length, and calls a function for each item.
    -- @tparam function new_splitter of splitters.lua
    local function reader(new_splitter)
        return function(state, url, options, f)
            if type(f) ~= "function" then
                budget.blame("the third argument is not a function")
            end
            local upstream, request = prepare(state, url, options)
            if not upstream then
                return nil, request
            end
            local splitter, failure = new_splitter(item_runner(pdk, state, f), decode_json), nil
            request.max_answer = math.huge -- the timeout ends an endless response
            function request.sink(piece, answer)
                failure = answer.status < 300 and splitter.feed(piece)
                return answer.status < 300 and not failure
            end
            local answer, err = wait_for(state, upstream, request)
            if not answer or failure then
                failure = failure or err
            elseif answer.status >= 300 then
                failure = "the response has the status " .. answer.status
            elseif answer.body then
                failure = budget.wait(state, splitter.finish)
            elseif not has_no_body(request, answer) then
                failure = "the response has broken off, or has taken longer than the timeout"
            end
            if state.item_error then
                budget.stop(state.item_error)
            end
            return not failure or nil, failure or nil
        end
    end

    self.each_item, self.each_line = reader(splitters.json_items), reader(splitters.lines)

    local function deliver(_, namespace, title, upstream, request)
        local ok, answer, err = pcall(pdk.call, upstream, request)
        local own = sent_by[namespace] - 1
        sent, sent_by[namespace] = sent - 1, own > 0 and own or nil
        if not ok or not answer or answer.status >= 400 then
            ngx.log(ngx.WARN, title, ": r:send has failed: ",
                not ok and answer or err or "the answer is " .. answer.status)
        end
    end

    function self.send(state, url, options)
        local namespace = state.entry.policy:match("^[^/]*")
        local own, upstream, request = sent_by[namespace] or 0, prepare(state, url, options)
        if not upstream then
            return nil, request
        elseif own >= MOST_SENT - sent then
            return nil, "too many requests are under way"
        end
        local ok, err = pdk.later(0, deliver, namespace, state.entry.title, upstream, request)
        if not ok then
            return nil, err
        end
        sent, sent_by[namespace] = sent + 1, own + 1
        return true
    end

    return self
end

return _M
