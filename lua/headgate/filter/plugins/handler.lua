--- Runs the plugins of a route (plugins.Filter), the outermost policy's first.
local budget = require "headgate.filter.plugins.budget"
local cjson = require "cjson.safe"
local code = require "headgate.filter.plugins.code"
local tasks = require "headgate.filter.plugins.tasks"
local view = require "headgate.filter.plugins.view"

local _M = {}

local NO_BODY = { [101] = true, [204] = true, [304] = true }
-- nginx has no page for these: it would close the connection, or send 400.
local NO_PAGE = {
    [408] = true, [444] = true, [494] = true, [495] = true, [496] = true, [497] = true,
    [499] = true,
}

--- Prepare the configuration of one use of a plugin (plugins.Use).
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

local function send_answer(r, answer)
    r.response.edit(answer)
    if not answer.body and answer.status >= 400 and not NO_PAGE[answer.status] then
        return r:answer(answer.status, "plugin-denied")
    end
    return r:respond(answer.status, "plugin-denied",
        not NO_BODY[answer.status] and answer.body or "",
        not answer.typed and "text/plain; charset=utf-8" or nil)
end

--- Chain a step for each entry. Closures instead of a list: LuaJIT compiles short loops badly.
local function each(entries, step)
    local all = function() return false end
    for i = #entries, 1, -1 do
        local entry, rest = entries[i], i < #entries and all
        all = function(r) return step(entry, r) or rest and rest(r) end
    end
    return all
end

function _M.new(pdk)
    local ngx, view_mt = ngx, view.metatable(pdk)
    local codes, uses = pdk.setting(code.load), pdk.setting(build_use)
    local hooks = {}

    --- The entry keeps what it has loaded, so a request ends with the version that it began with.
    local function load(entry, r)
        entry.loaded = codes:get(entry.code, r.stamp)
        entry.used = entry.loaded and uses:get(entry.use, r.stamp)
        return entry.used
    end

    local function prepare(entry)
        entry.title = "plugin " .. entry.name .. " of policy " .. entry.policy
        entry.store = pdk.store("plugins", entry.policy)
    end

    hooks.tick = tasks.new(pdk, { load = load, prepare = prepare, view_mt = view_mt })

    --- The state of a plugin in this request (view.lua); off if none of its hooks is to run.
    local function state_of(entry, r)
        local s = r.plugins and r.plugins[entry]
        if not s then
            s = {
                r = r, entry = entry, use = entry.used or load(entry, r), hook = false,
                off = r.explaining or r:exempt(entry) or false,
            }
            if entry.late then
                r.plugins = r.plugins or {}
                r.plugins[entry] = s
            end
        end
        return s
    end

    --- @treturn boolean the request must fail too
    local function failed(s, why)
        s.off = true
        ngx.log(ngx.ERR, s.entry.title, " has failed: ", (why:gsub("%c", " ")))
        return not s.entry.optional
    end

    --- @return whether the request must fail, and the result of the hook
    local function run(s, name, chunk, last)
        local loaded = s.entry.loaded
        if s.off then
            return false
        elseif not s.use then
            return failed(s, "this worker cannot load it; see headgate status")
        elseif not loaded[name] then
            return false
        end
        s.hook = name
        local ok, result = budget.run(loaded.finite, loaded[name], setmetatable({ s }, view_mt),
            s.use.config, chunk, last)
        s.hook = false
        if not ok then
            return failed(s, result)
        end
        return false, result
    end

    local function access(entry, r)
        local s = state_of(entry, r)
        if r.explaining and not r:exempt(entry) then
            r:note(entry.title .. " sees the request, and may refuse it; explain does not run it")
        end
        if run(s, "access") then
            return r:answer(500, "plugin-failed")
        elseif s.answer then
            return send_answer(r, s.answer)
        elseif entry.has.body and not s.off then -- the hook is to see the whole, plain body
            r.plugin_codings = r.plugin_codings or r:header("accept-encoding")
            ngx.req.clear_header("Accept-Encoding")
            ngx.req.clear_header("Range")
        end
    end

    local function header(entry, r)
        local s = state_of(entry, r)
        if run(s, "header") then
            r:set_reason("plugin-failed")
            ngx.exit(ngx.HTTP_INTERNAL_SERVER_ERROR) -- nginx runs this phase again for its page
            return true
        end
        s.edits_body = entry.has.body and r.forwarded and not s.off and not s.skips_body
            and not NO_BODY[ngx.status]
        if s.edits_body then
            local tag = ngx.header["ETag"]
            ngx.header["Content-Length"], ngx.header["Accept-Ranges"] = nil, nil
            if type(tag) == "string" and tag:sub(1, 2) ~= "W/" then
                ngx.header["ETag"] = "W/" .. tag
            end
        end
    end

    local function body(entry, r)
        local s = state_of(entry, r)
        if s.cut_off or not s.edits_body then
            return s.cut_off
        end
        local fails, piece = run(s, "body", ngx.arg[1], ngx.arg[2])
        if type(piece) == "string" then
            ngx.arg[1] = piece
        elseif piece ~= nil then
            fails = failed(s, "the hook body has returned a " .. type(piece) .. ", not a string")
        end
        if fails then
            r:set_reason("plugin-failed")
        end
        s.cut_off = fails
        return fails
    end

    local function log(entry, r)
        run(state_of(entry, r), "log")
    end

    function hooks.build(conf)
        local late = {}
        for _, entry in ipairs(conf.list) do
            local has = {}
            for _, name in ipairs(entry.hooks) do
                has[name] = true
            end
            entry.has, entry.late = has, has.header or has.body or has.log
            prepare(entry)
            late[#late + 1] = entry.late and entry or nil
        end
        return {
            early = #late == 0, access = each(conf.list, access), header = each(late, header),
            body = each(late, body), log = each(late, log),
        }
    end

    function hooks.early(conf) return conf.early end
    function hooks.access(conf, r) return conf.access(r) end
    function hooks.body(conf, r) return conf.body(r) end
    function hooks.log(conf, r) return conf.log(r) end

    function hooks.header(conf, r)
        -- The gateway may compress. A cache would file its answer under the header, or send that.
        if r.plugin_codings and not r.cache then
            ngx.req.set_header("Accept-Encoding", r.plugin_codings)
        end
        return conf.header(r)
    end

    return hooks
end

return _M
