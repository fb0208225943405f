--- Runs the user-written Lua plugins of a route (plugins.Filter in Go), starting with the least specific policy.
--
-- A plugin can define a hook for each phase of a request: access, header (of the response), body (of the response) and log.
-- If a hook fails, the request fails too, unless the plugin is optional.
--
-- An `entry` is one plugin in one policy. A "use" is the configuration that the policy gives to the plugin. An entry has these fields:
--   code, use                 the names under which the daemon has pushed the plugin's code and its use
--   loaded, used              that code and that use, once this worker has loaded them
--   has_hook                  the set of the plugin's hooks, such as { access = true }
--   runs_after_access         whether the plugin has a header, body or log hook
--
-- `r` is the request; plugins get only a restricted view of it (view.lua). r:answer() sends the route's error page, and r:respond()
-- sends a given body. Both return true, which stops the remaining plugins.
local budget = require "headgate.filter.plugins.budget"
local cjson = require "cjson.safe"
local code = require "headgate.filter.plugins.code"
local tasks = require "headgate.filter.plugins.tasks"
local view = require "headgate.filter.plugins.view"

local _M = {}

local NO_BODY = { [101] = true, [204] = true, [304] = true }
-- nginx has no error page for these statuses. It would close the connection, or send 400.
local NO_PAGE = {
    [408] = true, [444] = true, [494] = true, [495] = true, [496] = true, [497] = true,
    [499] = true,
}

--- Prepare the configuration of one use of a plugin (plugins.Use in Go). `endpoints` are the URLs that the plugin may call, and
-- `claims` caches its private copies of clients' identity claims.
local function build_use(pushed)
    local endpoints = {}
    for _, endpoint in ipairs(pushed.endpoints) do
        endpoints[endpoint.url] = endpoint
    end
    return {
        config = assert(cjson.decode(pushed.config)), endpoints = endpoints,
        claims = setmetatable({}, { __mode = "k" }),
    }
end

-- Send the response that a plugin has asked for. response[1], response[2] and so on are the edits to the response headers.
local function send_response(r, response)
    r.response.edit(response)
    -- An error without a body gets the route's error page. "plugin-denied" is the failure reason for the logs.
    if not response.body and response.status >= 400 and not NO_PAGE[response.status] then
        return r:answer(response.status, "plugin-denied")
    end
    local body = response.body or ""
    if NO_BODY[response.status] then
        body = ""
    end
    local content_type
    if not response.typed then -- the plugin has set no Content-Type
        content_type = "text/plain; charset=utf-8"
    end
    return r:respond(response.status, "plugin-denied", body, content_type)
end

--- Return a function that calls step(entry, r) for each entry until one returns true. Chained closures replace a loop, because LuaJIT
-- compiles short loops badly.
local function chain_steps(entries, step)
    local chain = function() return false end -- the result if there are no entries
    for i = #entries, 1, -1 do
        local entry = entries[i]
        local run_later_entries = i < #entries and chain -- false for the last entry
        chain = function(r) return step(entry, r) or (run_later_entries and run_later_entries(r)) end
    end
    return chain
end

--- Return the hooks of this filter. `pdk` holds the services that the proxy offers to filters.
function _M.new(pdk)
    local ngx = ngx
    local view_mt = view.metatable(pdk)
    -- These look up the code and the configurations that the daemon has pushed, by name and configuration version (r.stamp).
    local code_cache = pdk.setting(code.load)
    local use_cache = pdk.setting(build_use)
    local hooks = {}

    --- Load a plugin's code into entry.loaded, and its configuration into entry.used. The entry keeps both, so an update does not
    -- affect requests in progress. Return nil if either is missing.
    local function load_entry(entry, r)
        entry.loaded = code_cache:get(entry.code, r.stamp)
        entry.used = entry.loaded and use_cache:get(entry.use, r.stamp)
        return entry.used
    end

    local function prepare_entry(entry)
        entry.title = "plugin " .. entry.name .. " of policy " .. entry.policy
        entry.store = pdk.store("plugins", entry.policy) -- a key-value store that all workers share
    end

    -- `tick` runs once a second, and starts the plugins' periodic background tasks.
    hooks.tick = tasks.new(pdk, { load = load_entry, prepare = prepare_entry, view_mt = view_mt })

    --- Return a plugin's state for this request. state.off disables its hooks. The state is saved only for a plugin that has
    -- hooks for the response or the log phase.
    local function state_of(entry, r)
        local state = r.plugins and r.plugins[entry]
        if not state then
            state = {
                r = r, entry = entry, use = entry.used or load_entry(entry, r), hook = false,
                -- Plugins do not run for `headgate explain`, or for a request that matches the policy's `except` list.
                off = r.explaining or r:exempt(entry) or false,
            }
            if entry.runs_after_access then
                r.plugins = r.plugins or {}
                r.plugins[entry] = state
            end
        end
        return state
    end

    --- Log a plugin's failure, and disable the plugin for this request.
    -- @treturn boolean whether the request must fail too
    local function handle_failure(state, why)
        state.off = true
        ngx.log(ngx.ERR, state.entry.title, " has failed: ", (why:gsub("%c", " ")))
        return not state.entry.optional
    end

    --- Run the plugin's function `name`, if it has one. `chunk` and `last` are given only for the body hook.
    -- @return whether the request must fail, and the result of the hook
    local function run_hook(state, name, chunk, last)
        local loaded = state.entry.loaded
        if state.off then
            return false
        elseif not state.use then
            return handle_failure(state, "this worker cannot load it; see headgate status")
        elseif not loaded[name] then
            return false
        end
        -- The view reads state.hook to decide which of its methods are allowed. A `finite` plugin has no loops, and needs no CPU budget.
        state.hook = name
        local request_view = setmetatable({ state }, view_mt) -- the view's methods find the state at index 1
        local ok, result = budget.run(loaded.finite, loaded[name], request_view, state.use.config, chunk, last)
        state.hook = false
        if not ok then
            return handle_failure(state, result)
        end
        return false, result
    end

    local function access(entry, r)
        local state = state_of(entry, r)
        if r.explaining and not r:exempt(entry) then
            r:note(entry.title .. " sees the request, and may refuse it; explain does not run it")
        end
        local must_fail = run_hook(state, "access")
        if must_fail then
            return r:answer(500, "plugin-failed")
        elseif state.answer then -- the plugin has asked to send its own response
            return send_response(r, state.answer)
        elseif entry.has_hook.body and not state.off then -- its body hook needs the whole, uncompressed response
            r.plugin_accept_encoding = r.plugin_accept_encoding or r:header("accept-encoding")
            ngx.req.clear_header("Accept-Encoding")
            ngx.req.clear_header("Range")
        end
    end

    local function header(entry, r)
        local state = state_of(entry, r)
        local must_fail = run_hook(state, "header")
        if must_fail then
            r:set_reason("plugin-failed")
            ngx.exit(ngx.HTTP_INTERNAL_SERVER_ERROR) -- nginx runs this phase again for its error page
            return true
        end
        -- The body hook runs only for a backend's response (r.forwarded) that has a body, unless the plugin has called skip_body.
        local wants_body = entry.has_hook.body and not state.off and not state.skips_body
        state.edits_body = wants_body and r.forwarded and not NO_BODY[ngx.status]
        if state.edits_body then
            -- The bytes may change, so the length and ranges no longer apply, and the ETag becomes weak.
            local etag = ngx.header["ETag"]
            ngx.header["Content-Length"], ngx.header["Accept-Ranges"] = nil, nil
            if type(etag) == "string" and etag:sub(1, 2) ~= "W/" then
                ngx.header["ETag"] = "W/" .. etag
            end
        end
    end

    -- Pass one chunk of the response through a plugin. ngx.arg holds the chunk and the flag for the last chunk. After a failure,
    -- return true to cut the response off, because its status has already been sent.
    local function body(entry, r)
        local state = state_of(entry, r)
        if state.cut_off or not state.edits_body then
            return state.cut_off
        end
        local fails, new_chunk = run_hook(state, "body", ngx.arg[1], ngx.arg[2])
        if type(new_chunk) == "string" then
            ngx.arg[1] = new_chunk
        elseif new_chunk ~= nil then
            fails = handle_failure(state, "the hook body has returned a " .. type(new_chunk) .. ", not a string")
        end
        if fails then
            r:set_reason("plugin-failed")
        end
        state.cut_off = fails
        return fails
    end

    local function log(entry, r)
        run_hook(state_of(entry, r), "log")
    end

    --- Turn a route's entries (conf.list) into one function per phase. The hooks below receive the result as their `conf`.
    function hooks.build(conf)
        local response_entries = {}
        for _, entry in ipairs(conf.list) do
            local has = {}
            for _, name in ipairs(entry.hooks) do
                has[name] = true
            end
            entry.has_hook = has
            entry.runs_after_access = has.header or has.body or has.log
            prepare_entry(entry)
            if entry.runs_after_access then
                response_entries[#response_entries + 1] = entry
            end
        end
        -- `early` allows the router's fast path, which runs no response hooks.
        return {
            early = #response_entries == 0,
            access = chain_steps(conf.list, access),
            header = chain_steps(response_entries, header),
            body = chain_steps(response_entries, body),
            log = chain_steps(response_entries, log),
        }
    end

    function hooks.early(conf) return conf.early end
    function hooks.access(conf, r) return conf.access(r) end
    function hooks.body(conf, r) return conf.body(r) end
    function hooks.log(conf, r) return conf.log(r) end

    function hooks.header(conf, r)
        -- Restore Accept-Encoding, so that the gateway can compress the response. A route with a cache skips this, because the cache
        -- would store the response as that header's variant, or send the header to the backend.
        if r.plugin_accept_encoding and not r.cache then
            ngx.req.set_header("Accept-Encoding", r.plugin_accept_encoding)
        end
        return conf.header(r)
    end

    return hooks
end

return _M
