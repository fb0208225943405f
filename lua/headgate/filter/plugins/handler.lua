--- Runs the user-written Lua plugins of a route (plugins.Filter in Go), starting with the least specific policy.
--
-- A plugin can define a hook for each phase of a request: access, header (of the response), body (of the response) and log. If a plugin's
-- hook fails, the request fails too, unless the plugin is optional.
--
-- To the proxy, all plugins of a route together are one filter.
--
-- This file uses these names:
--   entry  one plugin in one policy; it is part of the route's configuration, and lasts for many requests
--   state  the state of one entry during one request
--   r      the request
--   view   the restricted wrapper around `r` that a plugin receives (view.lua)
local budget = require "headgate.filter.plugins.budget"
local cjson = require "cjson.safe"
local code = require "headgate.filter.plugins.code"
local tasks = require "headgate.filter.plugins.tasks"
local view = require "headgate.filter.plugins.view"

local _M = {}

local NO_BODY = { [101] = true, [204] = true, [304] = true }
-- nginx has no error page for these statuses. It would close the connection, or send 400.
local NO_ERROR_PAGE = {
    [408] = true, [444] = true, [494] = true, [495] = true, [496] = true, [497] = true,
    [499] = true,
}

--- The result has:
--   config     the plugin's configuration, which each of its hooks receives
--   endpoints  the services that the plugin may call, by URL
--   claims     a cache that view.lua fills with the plugin's own copies of identity claims. Its keys are weak, so that the garbage
--              collector can remove the entries.
local function build_settings(pushed)
    local endpoints = {}
    for _, endpoint in ipairs(pushed.endpoints) do
        endpoints[endpoint.url] = endpoint
    end
    return {
        config = assert(cjson.decode(pushed.config)), endpoints = endpoints,
        claims = setmetatable({}, { __mode = "k" }),
    }
end

local function send_response(r, response)
    r.response.edit(response)
    -- An error without a body gets the route's error page.
    if not response.body and response.status >= 400 and not NO_ERROR_PAGE[response.status] then
        return r:answer(response.status, "plugin-denied")
    end
    local body = response.body or ""
    if NO_BODY[response.status] then
        body = ""
    end
    local content_type
    if not response.has_content_type then
        content_type = "text/plain; charset=utf-8"
    end
    return r:respond(response.status, "plugin-denied", body, content_type)
end

--- Chained closures replace a loop, because LuaJIT compiles short loops badly.
local function chain_entries(entries, run_entry)
    local chain = function() return false end
    for i = #entries, 1, -1 do
        local entry = entries[i]
        local run_later_entries = i < #entries and chain
        chain = function(r) return run_entry(entry, r) or (run_later_entries and run_later_entries(r)) end
    end
    return chain
end

function _M.new(pdk)
    local ngx = ngx
    local view_mt = view.metatable(pdk)
    local code_cache = pdk.setting(code.load)
    local settings_cache = pdk.setting(build_settings)
    local filter_hooks = {}

    --- The entry keeps what was loaded, so a request in progress runs the same version of the plugin in all its phases, even if the daemon
    -- pushes an update meanwhile.
    local function load_entry(entry, r)
        local code_name, settings_name = entry.code, entry.use
        entry.loaded_code = code_cache:get(code_name, r.stamp)
        entry.settings = entry.loaded_code and settings_cache:get(settings_name, r.stamp)
        return entry.settings
    end

    local function prepare_entry(entry)
        entry.title = "plugin " .. entry.name .. " of policy " .. entry.policy
        entry.store = pdk.store("plugins", entry.policy)
    end

    -- Each worker calls the hook `tick` once a second. It starts the plugins' periodic background tasks.
    filter_hooks.tick = tasks.new(pdk, { load = load_entry, prepare = prepare_entry, view_mt = view_mt })

    --- If the plugin has only an access hook, no later phase needs the state, so it is not saved in r.plugins.
    local function state_of(entry, r)
        local state = r.plugins and r.plugins[entry]
        if not state then
            state = {
                r = r, entry = entry, settings = entry.settings or load_entry(entry, r),
                hook = false, -- the name of the hook that is running, or false between hooks
                disabled = r.explaining or r:exempt(entry) or false,
            }
            if entry.runs_after_access then
                r.plugins = r.plugins or {}
                r.plugins[entry] = state
            end
        end
        return state
    end

    local function handle_failure(state, message)
        state.disabled = true
        ngx.log(ngx.ERR, state.entry.title, " has failed: ", (message:gsub("%c", " ")))
        return not state.entry.optional
    end

    local function run_plugin_hook(state, name, chunk, is_last_chunk)
        local loaded_code = state.entry.loaded_code
        if state.disabled then
            return false
        elseif not state.settings then
            return handle_failure(state, "this worker cannot load it; see headgate status")
        elseif not loaded_code[name] then
            return false
        end
        state.hook = name
        local request_view = setmetatable({ state }, view_mt)
        local is_loop_free = loaded_code.finite
        local ok, result = budget.run(is_loop_free, loaded_code[name], request_view, state.settings.config, chunk, is_last_chunk)
        state.hook = false
        if not ok then
            return handle_failure(state, result)
        end
        return false, result
    end

    -- The next four functions each run one plugin in one phase. They return true to skip the remaining plugins.

    local function run_access(entry, r)
        local state = state_of(entry, r)
        if r.explaining and not r:exempt(entry) then
            r:note(entry.title .. " sees the request, and may refuse it; explain does not run it")
        end
        local must_fail = run_plugin_hook(state, "access")
        if must_fail then
            return r:answer(500, "plugin-failed")
        elseif state.answer then
            return send_response(r, state.answer)
        elseif entry.has_hook.body and not state.disabled then
            -- The body hook needs the whole, uncompressed response. Save Accept-Encoding, so that filter_hooks.header can restore it.
            r.plugin_accept_encoding = r.plugin_accept_encoding or r:header("accept-encoding")
            ngx.req.clear_header("Accept-Encoding")
            ngx.req.clear_header("Range")
        end
    end

    local function run_header(entry, r)
        local state = state_of(entry, r)
        local must_fail = run_plugin_hook(state, "header")
        if must_fail then
            return r:replace_response(500, "plugin-failed")
        end
        local wants_body = entry.has_hook.body and not state.disabled and not state.skips_body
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

    -- Pass one chunk of the response through a plugin. If the plugin fails, it is too late for an error status. The function then returns
    -- true for this chunk and for every later one, which aborts the response.
    local function run_body(entry, r)
        local state = state_of(entry, r)
        if state.body_aborted or not state.edits_body then
            return state.body_aborted
        end
        local must_fail, new_chunk = run_plugin_hook(state, "body", ngx.arg[1], ngx.arg[2])
        if type(new_chunk) == "string" then
            ngx.arg[1] = new_chunk
        elseif new_chunk ~= nil then
            must_fail = handle_failure(state, "the hook body has returned a " .. type(new_chunk) .. ", not a string")
        end
        if must_fail then
            r:set_reason("plugin-failed")
        end
        state.body_aborted = must_fail
        return must_fail
    end

    local function run_log(entry, r)
        run_plugin_hook(state_of(entry, r), "log")
    end

    function filter_hooks.build(conf)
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
        return {
            only_access_hooks = #response_entries == 0,
            access = chain_entries(conf.list, run_access),
            header = chain_entries(response_entries, run_header),
            body = chain_entries(response_entries, run_body),
            log = chain_entries(response_entries, run_log),
        }
    end

    -- Report whether the plugins may run during routing, which saves an internal redirect. No hooks run after the access phase in that
    -- case, so no plugin may have any.
    function filter_hooks.early(chains) return chains.only_access_hooks end

    function filter_hooks.access(chains, r) return chains.access(r) end
    function filter_hooks.body(chains, r) return chains.body(r) end
    function filter_hooks.log(chains, r) return chains.log(r) end

    function filter_hooks.header(chains, r)
        -- run_access may have removed Accept-Encoding, to get an uncompressed response from the backend. Restore the header, so that the
        -- gateway itself can compress the response for the client.
        --
        -- On a route with a response cache (r.cache), Accept-Encoding must stay removed. Otherwise nginx would cache the uncompressed
        -- response for clients that accept gzip, or would send Accept-Encoding to the backend after all.
        if r.plugin_accept_encoding and not r.cache then
            ngx.req.set_header("Accept-Encoding", r.plugin_accept_encoding)
        end
        return chains.header(r)
    end

    return filter_hooks
end

return _M
