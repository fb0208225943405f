--- Interprets the directives set, if, return, break and rewrite of nginx configuration snippets, like nginx's rewrite module. Each
-- directive is an `action` (model.Action in Go), and a `scope` is a block of actions.
--
-- r.snippet is the state of the request `r`: its variables (values), regex captures (groups), current scope, and the allow/deny lists
-- to check later (lists). If the proxy has removed headers that the snippet reads, r.snippet.claimed has a second set of variables
-- with the values that the client sent.
local original_headers = require "headgate.filter.snippet.claims"
local text = require "headgate.pdk.text"
local url = require "headgate.pdk.url"
local variables = require "headgate.filter.snippet.variables"

local encode, join_query = text.encode, text.join_query
local lower, match, sub = string.lower, string.match, string.sub

local _M = {}

local NONE = {}
local NO_CONTENT, NOT_MODIFIED, FORBIDDEN, CLOSE = 204, 304, 403, 444
-- As in nginx, the extension of the path takes precedence over default_type.
local TYPES = {
    css = "text/css", html = "text/html", ico = "image/x-icon", js = "application/javascript",
    json = "application/json", svg = "image/svg+xml", txt = "text/plain", xml = "text/xml",
}

--- Matches the bytes that must be percent-encoded in a URL.
_M.UNSAFE = "[^!-~]"

--- Send a redirect.
-- @treturn true
function _M.redirect(r, target, status)
    local relative = r.route.steps.rules.program.relative
    return r:redirect(url.location(r, encode(target, _M.UNSAFE), relative), status)
end

-- Evaluate the condition of an `if` for a value: a regex match, a comparison, or nginx's test for a true value.
local function evaluate(r, action, value)
    local result
    if action.pattern then
        r.snippet.groups = variables.match(r, value, action.pattern)
        result = r.snippet.groups ~= nil
    elseif action.equals then
        local other = action.equals(r)
        result = value == other or r.alike and r.alike(value, other) or false
    else
        result = value ~= "" and value ~= "0"
    end
    return result == not action.negated
end

-- Evaluate a condition on the raw URL again with the normalized path, so that an encoding such as /%61dmin cannot evade it.
local function evaluate_normalized(r, action, raw)
    local path = r.snippet.asked
    return evaluate(r, action, path .. (match(raw, "%?.*") or ""))
        or action.pattern and not action.negated and evaluate(r, action, path)
end

-- The handlers by action type. They return the same results as _M.run.
local handlers = {}

local function test_condition(r, action)
    local value = action.value(r)
    return evaluate(r, action, value) or action.normalized and evaluate_normalized(r, action, value)
        or action.bans_host and evaluate(r, action, r.get("host")) or false
end

local function assign(r, action)
    local value = action.value(r)
    r.snippet.values[action.name] = action.escape and ngx.escape_uri(value) or value
end

local function enter_scope(r, scope)
    local state = r.snippet
    state.scope, state.lists[#state.lists + 1] = scope, scope.own_access
    return _M.run(r, scope)
end

--- @treturn string|nil "answers" if a block always sends a response, "reroutes" if it may reroute the request, or nil if it only sets
-- variables
local function effect_of(scope)
    for _, action in ipairs(scope.actions or NONE) do
        if action.verb ~= "set" then
            return action.status and (action.verb ~= "rewrite" or action.pattern == "^")
                and "answers" or "reroutes"
        end
    end
end

--- Handle an `if` whose result depends on whether the removed headers are visible. claimed_holds is the result with those headers.
-- claimed.doubted means that one of them may be forged, and claimed.secret that one is a credential. Neither kind may influence
-- routing, so such a request is rejected.
local function run_ambiguous_if(r, scope, claimed_holds)
    local state, claimed, block_effect = r.snippet, r.snippet.claimed, effect_of(scope)
    if block_effect == "reroutes" and claimed.doubted then
        r:note("a rule depends on a header that only trusted proxies may send")
        return r:answer(FORBIDDEN, "forbidden")
    elseif block_effect == "reroutes" and claimed.secret then
        r:note("a rewrite depends on a credential that a policy withholds")
        return r:answer(FORBIDDEN, "forbidden")
    elseif block_effect then
        return (claimed_holds or claimed.doubted) and enter_scope(r, scope) or nil
    elseif not claimed_holds then
        -- The block only sets variables, and applies only without the removed headers. Leave the second set of variables unchanged.
        state.claimed = nil
        enter_scope(r, scope)
        state.claimed = claimed
        if scope.own_access and not claimed.doubted then
            state.lists[#state.lists] = nil
        end
        return nil
    end
    -- The block only sets variables, and applies only with the removed headers. Change only the second set of variables.
    state.lists[#state.lists + 1] = scope.own_access
    for _, action in ipairs(scope.actions or NONE) do
        if action.name ~= "args" then
            original_headers.call(r, assign, action)
        end
    end
end

handlers["if"] = function(r, action)
    local claimed_holds = r.snippet.claimed and original_headers.call(r, test_condition, action)
    local result = test_condition(r, action)
    if r.snippet.claimed and claimed_holds ~= result then
        return run_ambiguous_if(r, action.scope, claimed_holds)
    elseif result then
        return enter_scope(r, action.scope)
    end
end

handlers["break"] = function() return "break" end

function handlers.set(r, action)
    local state = r.snippet
    assign(r, action)
    if action.name == "args" then
        r:set_query(encode(state.values.args, _M.UNSAFE))
        state.values.args = nil
    elseif state.claimed then
        original_headers.call(r, assign, action)
    end
end

function handlers.redirect(r, action)
    return _M.redirect(r, action.value(r), action.status)
end

-- The directive `return` with a status that is not a redirect.
function handlers.answer(r, action)
    local state, status, body = r.snippet, action.status, action.value(r)
    if status == CLOSE and body == "" and r.explaining then
        r:note("a rule closes the connection without an answer (444)")
        return r:answer(FORBIDDEN, "fixed-response")
    end
    r:note("a rule returns " .. status)
    if status >= 400 and body == "" or status == NO_CONTENT or status == NOT_MODIFIED then
        return r:answer(status, "fixed-response")
    end
    return r:respond(state.status or status, r.reason or "fixed-response", body,
        TYPES[lower(match(r.path, "%.(%w+)$") or "")] or state.scope.contentType or "text/html")
end

function handlers.rewrite(r, action)
    local state = r.snippet
    state.groups = variables.match(r, r.path, action.pattern)
    if not state.groups then
        return nil
    end
    local path = action.value(r)
    local query = join_query(action.query and encode(action.query(r), _M.UNSAFE) or "",
        not action.dropQuery and r.get("args"))
    if action.status then
        return _M.redirect(r, query == "" and path or path .. "?" .. query, action.status)
    end
    state.moved, state.internal = true, true
    r:set_path(sub(path, 1, 1) == "/" and path or "/" .. path)
    r:set_query(query)
    return action.stop
end

--- Run the actions of a scope.
-- @return true if a response was sent; "last" or "break" if an action has stopped the run; otherwise nil
function _M.run(r, scope)
    for _, action in ipairs(scope.actions or NONE) do
        local outcome = handlers[action.verb](r, action)
        if outcome then
            return outcome
        end
    end
end

return _M
