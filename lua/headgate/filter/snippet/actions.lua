--- Interprets the directives set, if, return, break and rewrite of nginx configuration snippets, like nginx's rewrite module. Each
-- directive is an `action` (model.Action in Go), and a `scope` is a block of actions.
--
-- r.snippet is the state of the request `r`: its variables (values), regex captures (groups), current scope, and the allow/deny lists
-- to check later (lists). If the proxy has removed headers that the snippet reads, r.snippet.claimed has a second set of variables
-- with the values that the client sent. original_headers.call(r, f, action) runs f with that second set. For example, if a policy
-- hides X-Api-Key, $http_x_api_key is empty in the first set, but has the key in the second, so a rule can still block a revoked key.
--
-- An action has a `verb`, and some of these fields:
--   value(r)           expands its main argument
--   pattern, equals    the regex or the other operand of a condition; `negated` inverts the result
--   scope              the block of an `if`; scope.own_access is the allow/deny list written in that block
--   status             the status of a return, or of a rewrite that redirects
--   query, dropQuery   a rewrite's new query, and whether it discards the old query
--   stop               a rewrite's flag: "last" or "break"
--   name, escape       the variable that a `set` assigns, and whether the value is percent-encoded first
--
-- r:answer(status, reason) ends the request with the route's error page, and r:respond() ends it with a given body. Both return
-- true. r:note(text) adds a line to the output of `headgate explain`.
local original_headers = require "headgate.filter.snippet.claims"
local text = require "headgate.pdk.text"
local url = require "headgate.pdk.url"
local variables = require "headgate.filter.snippet.variables"

local encode, join_query = text.encode, text.join_query
local lower, match, sub = string.lower, string.match, string.sub

local _M = {}

local EMPTY = {}
local NO_CONTENT, NOT_MODIFIED, FORBIDDEN, CLOSE_CONNECTION = 204, 304, 403, 444
-- As in nginx, the extension of the path takes precedence over default_type.
local CONTENT_TYPES = {
    css = "text/css", html = "text/html", ico = "image/x-icon", js = "application/javascript",
    json = "application/json", svg = "image/svg+xml", txt = "text/plain", xml = "text/xml",
}

--- Matches the bytes that must be percent-encoded in a URL.
_M.UNSAFE = "[^!-~]"

--- Send a redirect.
-- @treturn true
function _M.redirect(r, target, status)
    local program = r.route.steps.rules.program -- the route's translated snippet
    local relative = program.relative -- if set, a path is not turned into an absolute URL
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
        result = value == other
        -- r.alike exists only in dry runs. It compares paths without regard to letter case and a trailing slash.
        if not result and r.alike then
            result = r.alike(value, other) or false
        end
    else
        result = value ~= "" and value ~= "0"
    end
    if action.negated then
        return not result
    end
    return result
end

-- Evaluate a condition on the raw URL again with the normalized path, so that an encoding such as /%61dmin cannot evade it.
local function evaluate_normalized(r, action, raw)
    local path = r.snippet.asked -- the normalized path before any rewrite
    local query = match(raw, "%?.*") or ""
    if evaluate(r, action, path .. query) then
        return true
    end
    -- Try a regex without the query too, so that appending "?x" cannot evade a pattern that ends in "$".
    return action.pattern and not action.negated and evaluate(r, action, path)
end

-- The handlers by action type. They return the same results as _M.run.
local handlers = {}

local function test_condition(r, action)
    local value = action.value(r)
    if evaluate(r, action, value) then
        return true
    end
    -- Conditions that block requests get a second test, so that another spelling cannot evade them: with the normalized path
    -- (action.normalized), or with the hostname without its port (action.bans_host).
    if action.normalized and evaluate_normalized(r, action, value) then
        return true
    end
    if action.bans_host then
        return evaluate(r, action, r.get("host"))
    end
    return false
end

local function assign(r, action)
    local value = action.value(r)
    r.snippet.values[action.name] = action.escape and ngx.escape_uri(value) or value
end

-- Run the block of an `if`, and queue its allow/deny list for the later access check.
local function enter_scope(r, scope)
    local state = r.snippet
    state.scope = scope
    if scope.own_access then
        state.lists[#state.lists + 1] = scope.own_access
    end
    return _M.run(r, scope)
end

--- @treturn string|nil "answers" if a block always sends a response, "reroutes" if it may reroute the request, or nil if it only sets
-- variables
local function effect_of(scope)
    for _, action in ipairs(scope.actions or EMPTY) do
        if action.verb ~= "set" then
            -- The first action that is not a `set` decides. A rewrite may not match the path, unless its pattern is "^".
            local always_applies = action.verb ~= "rewrite" or action.pattern == "^"
            if action.status and always_applies then
                return "answers"
            end
            return "reroutes"
        end
    end
end

--- Handle an `if` whose result depends on whether the removed headers are visible. matches_original is the result with those headers,
-- and the result without them is the opposite.
-- claimed.doubted means that one of them may be forged, and claimed.secret that one is a credential. Neither kind may influence
-- routing, so such a request is rejected.
local function run_ambiguous_if(r, scope, matches_original)
    local state, claimed = r.snippet, r.snippet.claimed
    local block_effect = effect_of(scope)
    if block_effect == "reroutes" and claimed.doubted then
        r:note("a rule depends on a header that only trusted proxies may send")
        return r:answer(FORBIDDEN, "forbidden")
    elseif block_effect == "reroutes" and claimed.secret then
        r:note("a rewrite depends on a credential that a policy withholds")
        return r:answer(FORBIDDEN, "forbidden")
    elseif block_effect then
        -- Follow the headers that the client really sent. If they may be forged, run the block if either result asks for it.
        if matches_original or claimed.doubted then
            return enter_scope(r, scope)
        end
        return nil
    elseif not matches_original then
        -- The block only sets variables, and applies only without the removed headers. Leave the second set of variables unchanged.
        state.claimed = nil
        enter_scope(r, scope)
        state.claimed = claimed
        -- enter_scope has added the block's allow/deny list. Drop it again, because the client's trustworthy headers do not match.
        if scope.own_access and not claimed.doubted then
            state.lists[#state.lists] = nil
        end
        return nil
    end
    -- The block only sets variables, and applies only with the removed headers. Change only the second set of variables.
    if scope.own_access then
        state.lists[#state.lists + 1] = scope.own_access
    end
    for _, action in ipairs(scope.actions or EMPTY) do
        if action.name ~= "args" then -- $args would leak the value into the real query
            original_headers.call(r, assign, action)
        end
    end
end

handlers["if"] = function(r, action)
    -- If there is a second set of variables, test the condition with both sets.
    local matches_original = r.snippet.claimed and original_headers.call(r, test_condition, action)
    local result = test_condition(r, action)
    if r.snippet.claimed and matches_original ~= result then
        return run_ambiguous_if(r, action.scope, matches_original)
    elseif result then
        return enter_scope(r, action.scope)
    end
end

handlers["break"] = function() return "break" end

function handlers.set(r, action)
    local state = r.snippet
    assign(r, action)
    if action.name == "args" then
        -- Setting $args changes the request's query. Later reads must come from the request, so keep no copy.
        r:set_query(encode(state.values.args, _M.UNSAFE))
        state.values.args = nil
    elseif state.claimed then
        original_headers.call(r, assign, action) -- keep the second set of variables in step
    end
end

function handlers.redirect(r, action)
    return _M.redirect(r, action.value(r), action.status)
end

-- The directive `return` with a status that is not a redirect.
function handlers.answer(r, action)
    local state = r.snippet
    local status, body = action.status, action.value(r)
    -- `headgate explain` needs a response, so it gets a 403 instead of a closed connection.
    if status == CLOSE_CONNECTION and body == "" and r.explaining then
        r:note("a rule closes the connection without an answer (444)")
        return r:answer(FORBIDDEN, "fixed-response")
    end
    r:note("a rule returns " .. status)
    local needs_error_page = status >= 400 and body == ""
    local has_no_body = status == NO_CONTENT or status == NOT_MODIFIED
    if needs_error_page or has_no_body then
        return r:answer(status, "fixed-response")
    end
    local extension = match(r.path, "%.(%w+)$") or ""
    local content_type = CONTENT_TYPES[lower(extension)] or state.scope.contentType or "text/html"
    -- If this response is an error page, state.status and r.reason hold the status and the failure reason to report.
    return r:respond(state.status or status, r.reason or "fixed-response", body, content_type)
end

function handlers.rewrite(r, action)
    local state = r.snippet
    state.groups = variables.match(r, r.path, action.pattern)
    if not state.groups then
        return nil
    end
    local path = action.value(r)
    local new_query = action.query and encode(action.query(r), _M.UNSAFE) or ""
    local old_query = not action.dropQuery and r.get("args")
    local query = join_query(new_query, old_query)
    if action.status then
        return _M.redirect(r, query == "" and path or path .. "?" .. query, action.status)
    end
    state.moved = true -- requests a new route lookup
    state.internal = true -- permits locations that are marked as internal
    r:set_path(sub(path, 1, 1) == "/" and path or "/" .. path)
    r:set_query(query)
    return action.stop
end

--- Run the actions of a scope.
-- @return true if a response was sent; "last" or "break" if an action has stopped the run; otherwise nil
function _M.run(r, scope)
    for _, action in ipairs(scope.actions or EMPTY) do
        local outcome = handlers[action.verb](r, action)
        if outcome then
            return outcome
        end
    end
end

return _M
