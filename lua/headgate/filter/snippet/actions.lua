--- Interprets the directives set, if, return, break and rewrite of nginx configuration snippets, like nginx's rewrite module. Each
-- directive is an `action` (model.Action in Go), and a `scope` is a block of actions. The arguments of an action are functions that expand
-- nginx variables for the request `r`.
--
-- r.snippet is the interpreter's state, with the variables in `values` and the last regex captures in `groups`.
--
-- The proxy removes credentials and forged headers before the snippet runs, but blocking rules must still see them. For example, this rule
-- must work although a policy hides X-Api-Key:
--   if ($http_x_api_key = revoked) { return 403; }
-- So if the snippet reads a removed header, the request has two versions of its variables, and each `if` is tested with both:
--   * The sanitized variables are the normal ones. Here $http_x_api_key is empty, so it cannot leak to a backend.
--   * The original variables, in r.snippet.original, hold what the client sent. That field is nil if there is only one version.

local original_variables = require "headgate.filter.snippet.claims"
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
_M.UNSAFE_IN_URL = "[^!-~]"

function _M.redirect(r, target, status)
    local snippet_filter = r.route.steps.rules
    local program = snippet_filter.program
    local relative = program.relative
    return r:redirect(url.location(r, encode(target, _M.UNSAFE_IN_URL), relative), status)
end

local function condition_holds(r, action, value)
    local result
    if action.pattern then
        r.snippet.groups = variables.match(r, value, action.pattern)
        result = r.snippet.groups ~= nil
    elseif action.equals then
        local other = action.equals(r)
        result = value == other
        -- Some backends treat /Admin/ like /admin. To find out whether a rule protects such a path, dry_run.lua runs the snippet on a
        -- simulated request, whose function paths_equal_loosely treats the two as equal. Real requests lack that function.
        if not result and r.paths_equal_loosely then
            result = r.paths_equal_loosely(value, other) or false
        end
    else
        result = value ~= "" and value ~= "0"
    end
    if action.negated then
        return not result
    end
    return result
end

-- Evaluate a condition on $request_uri again with the normalized path, so that an encoding such as /%61dmin cannot evade the condition.
local function holds_for_normalized_path(r, action, request_uri)
    local path = r.snippet.requested_path
    local query = match(request_uri, "%?.*") or ""
    if condition_holds(r, action, path .. query) then
        return true
    end
    -- Try a regex without the query too, so that appending "?x" cannot evade a pattern that ends in "$".
    return action.pattern and not action.negated and condition_holds(r, action, path)
end

-- One handler for each action.verb. A handler returns nil to go on with the next action. Any other result ends the run: true means that
-- a response was sent, and "last" and "break" are nginx's rewrite flags.
local handlers = {}

local function should_run_block(r, action)
    local value = action.value(r)
    if condition_holds(r, action, value) then
        return true
    end
    -- The condition is false. But if its block rejects requests, a client must not evade it by spelling the URL differently. Two flags ask
    -- for a second test:
    --   action.normalized  a rule against /admin also matches /%61dmin
    --   action.bans_host   a rule against example.com also matches "Host: example.com:80", because the test uses $host, which has no port
    if action.normalized and holds_for_normalized_path(r, action, value) then
        return true
    end
    if action.bans_host then
        return condition_holds(r, action, r.get("host"))
    end
    return false
end

local function assign(r, action)
    local value = action.value(r)
    r.snippet.values[action.name] = action.escape and ngx.escape_uri(value) or value
end

-- Run the block of an `if`. scope.own_access is the list of the block's allow and deny directives, if it has any. The list is only queued
-- here, and snippet/access.lua checks the client IP against it later.
local function enter_scope(r, scope)
    local state = r.snippet
    state.scope = scope
    if scope.own_access then
        state.pending_access_lists[#state.pending_access_lists + 1] = scope.own_access
    end
    return _M.run(r, scope)
end

-- The possible effects of a block:
--   RESPONDS             it always sends a response, as { return 403; } does
--   MAY_REROUTE          it may change where the request goes, as { rewrite ^/a /b; } and { break; } do
--   ONLY_SETS_VARIABLES  it has no action other than `set`
local RESPONDS, MAY_REROUTE, ONLY_SETS_VARIABLES = "responds", "may reroute", "only sets variables"

local function effect_of(scope)
    for _, action in ipairs(scope.actions or EMPTY) do
        if action.verb ~= "set" then
            local sends_response = action.status -- a `return`, or a rewrite that redirects
            local applies_to_every_path = action.verb ~= "rewrite" or action.pattern == "^"
            if sends_response and applies_to_every_path then
                return RESPONDS
            end
            return MAY_REROUTE
        end
    end
    return ONLY_SETS_VARIABLES
end

--- Handle an `if` whose condition gives different results with the original and with the sanitized variables. What happens depends on the
-- block's effect, and on the kind of header that the proxy has removed:
--   original.may_be_forged   a header that only the gateway or a trusted proxy may send, such as X-User
--   original.has_credential  a credential that a policy hides, such as X-Api-Key
-- @tparam boolean matches_original true if the original variables have matched, and false if the sanitized ones have
local function run_ambiguous_if(r, scope, matches_original)
    local state, original = r.snippet, r.snippet.original
    local effect = effect_of(scope)

    -- A forged header must not choose the route, and a rewritten path must not reveal anything about a credential. Fail closed.
    if effect == MAY_REROUTE and original.may_be_forged then
        r:note("a rule depends on a header that only trusted proxies may send")
        return r:answer(FORBIDDEN, "forbidden")
    end
    if effect == MAY_REROUTE and original.has_credential then
        r:note("a rewrite depends on a credential that a policy removes from the request")
        return r:answer(FORBIDDEN, "forbidden")
    end

    -- For a block such as { return 403; }, the headers that the client really sent decide. The exception is a header that may be forged:
    -- then the block always runs. Otherwise a client could send "X-User: admin" to get past this rule:
    --   if ($http_x_user != admin) { return 403; }
    if effect ~= ONLY_SETS_VARIABLES then
        if matches_original or original.may_be_forged then
            return enter_scope(r, scope)
        end
        return nil
    end

    -- The block only assigns variables, as { set $blocked 1; } does. Change only the version of the variables that has matched.
    if matches_original then
        if scope.own_access then
            state.pending_access_lists[#state.pending_access_lists + 1] = scope.own_access
        end
        for _, action in ipairs(scope.actions or EMPTY) do
            if action.name ~= "args" then -- skip "set $args", so that a removed header cannot leak into the real query
                original_variables.call(r, assign, action)
            end
        end
        return nil
    end
    -- The sanitized variables have matched. Hide the original ones while the block runs, or handlers.set would change them too.
    state.original = nil
    enter_scope(r, scope)
    state.original = original
    -- The block's allow/deny list follows the same rule as { return 403; } above. The client's real headers do not match, so the list
    -- applies only if they may be forged. Otherwise remove the list, which enter_scope has just queued.
    if scope.own_access and not original.may_be_forged then
        state.pending_access_lists[#state.pending_access_lists] = nil
    end
end

handlers["if"] = function(r, action)
    local matches_original = r.snippet.original and original_variables.call(r, should_run_block, action)
    local matches_sanitized = should_run_block(r, action)
    if r.snippet.original and matches_original ~= matches_sanitized then
        return run_ambiguous_if(r, action.scope, matches_original)
    elseif matches_sanitized then
        return enter_scope(r, action.scope)
    end
end

handlers["break"] = function() return "break" end

function handlers.set(r, action)
    local state = r.snippet
    assign(r, action)
    if action.name == "args" then
        -- Setting $args changes the request's query. Later reads must come from the request, so keep no copy.
        r:set_query(encode(state.values.args, _M.UNSAFE_IN_URL))
        state.values.args = nil
    elseif state.original then
        original_variables.call(r, assign, action)
    end
end

function handlers.redirect(r, action)
    return _M.redirect(r, action.value(r), action.status)
end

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
    -- This `return` may be producing the error page of a failed request. In that case, use the status that the error_page directive has
    -- chosen, and keep the reason for the failure (r.reason) for the logs.
    return r:respond(state.error_page_status or status, r.reason or "fixed-response", body, content_type)
end

function handlers.rewrite(r, action)
    local state = r.snippet
    state.groups = variables.match(r, r.path, action.pattern)
    if not state.groups then
        return nil
    end
    local path = action.value(r)
    local new_query = action.query and encode(action.query(r), _M.UNSAFE_IN_URL) or ""
    local old_query = not action.dropQuery and r.get("args")
    local query = join_query(new_query, old_query)
    if action.status then -- the rewrite is a redirect
        return _M.redirect(r, query == "" and path or path .. "?" .. query, action.status)
    end
    state.needs_route_lookup = true
    state.is_internal_request = true -- as in nginx, a rewritten request may enter locations that are marked `internal`
    r:set_path(sub(path, 1, 1) == "/" and path or "/" .. path)
    r:set_query(query)
    return action.stop
end

function _M.run(r, scope)
    for _, action in ipairs(scope.actions or EMPTY) do
        local outcome = handlers[action.verb](r, action)
        if outcome then
            return outcome
        end
    end
end

return _M
