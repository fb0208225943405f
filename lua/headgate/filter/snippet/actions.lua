--- Interprets the directives set, if, return, break and rewrite of nginx configuration snippets, like nginx's rewrite module. Each
-- directive is an `action` (model.Action in Go), and a `scope` is a block of actions. The arguments of an action are functions that
-- expand nginx variables for the request `r`. For "set $a $host", action.verb is "set", and action.value(r) returns the hostname.
--
-- r.snippet is the interpreter's state, with the variables in `values` and the last regex captures in `groups`.
--
-- The proxy removes credentials and forged headers before the snippet runs, but blocking rules must still see them. For example,
-- "if ($http_x_api_key = revoked) { return 403; }" must work although a policy hides X-Api-Key. Such a request has two sets of variables:
--   * The sanitized variables are the normal ones. Here $http_x_api_key is empty, so it cannot leak to a backend.
--   * The original variables, in r.snippet.original, hold what the client sent. original_headers.call(r, f, action) runs f with them.
--     r.snippet.original is nil if the request has only one set.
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
_M.UNSAFE_IN_URL = "[^!-~]"

--- Send a redirect.
-- @treturn true
function _M.redirect(r, target, status)
    local program = r.route.steps.rules.program -- the route's translated snippet
    local relative = program.relative -- if set, a path is not turned into an absolute URL
    return r:redirect(url.location(r, encode(target, _M.UNSAFE_IN_URL), relative), status)
end

-- Evaluate the condition of an `if` for the value of its left side: `$a ~ pattern`, `$a = other`, or just `$a`.
local function evaluate(r, action, value)
    local result
    if action.pattern then
        r.snippet.groups = variables.match(r, value, action.pattern)
        result = r.snippet.groups ~= nil
    elseif action.equals then
        local other = action.equals(r)
        result = value == other
        -- A dry run (dry_run.lua) may ask how the rule would behave for a backend that treats /Admin/ like /admin. Only such a run sets
        -- r.paths_equal_loosely.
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

-- Evaluate a condition again with the normalized path in place of the raw URL, so that an encoding such as /%61dmin cannot evade it.
local function evaluate_normalized(r, action, raw)
    local path = r.snippet.requested_path -- the normalized path before any rewrite
    local query = match(raw, "%?.*") or ""
    if evaluate(r, action, path .. query) then
        return true
    end
    -- Try a regex without the query too, so that appending "?x" cannot evade a pattern that ends in "$".
    return action.pattern and not action.negated and evaluate(r, action, path)
end

-- The handlers by action.verb. They return the same results as _M.run. The methods of `r` that send a response return true:
-- r:answer() sends the route's error page, and r:respond() a given body. r:note() adds a line to the output of `headgate explain`.
local handlers = {}

local function test_condition(r, action)
    local value = action.value(r)
    if evaluate(r, action, value) then
        return true
    end
    -- A condition that blocks requests gets a second test, so that another spelling cannot evade it. With action.normalized, a ban of
    -- /admin is also tested against the normalized path. With action.bans_host, a ban of example.com is also tested against the bare
    -- hostname, so that it matches "Host: example.com:80".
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

-- Run the block of an `if`. If the block itself has allow or deny directives (own_access), queue them for the later access check.
local function enter_scope(r, scope)
    local state = r.snippet
    state.scope = scope
    if scope.own_access then
        state.pending_access_lists[#state.pending_access_lists + 1] = scope.own_access
    end
    return _M.run(r, scope)
end

-- What a block does to a request.
local RESPONDS, MAY_REROUTE, ONLY_SETS_VARIABLES = "responds", "may reroute", "only sets variables"

-- Classify a block by its first action that is not a `set`.
local function effect_of(scope)
    for _, action in ipairs(scope.actions or EMPTY) do
        if action.verb ~= "set" then
            local sends_response = action.status -- a `return`, or a rewrite that redirects
            local applies_to_every_path = action.verb ~= "rewrite" or action.pattern == "^" -- The pattern "^" matches any path.
            if sends_response and applies_to_every_path then
                return RESPONDS
            end
            return MAY_REROUTE
        end
    end
    return ONLY_SETS_VARIABLES
end

--- Handle an `if` whose condition is true for only one of the two sets of variables. The original set has two flags: may_be_forged if it
-- has a header that only the gateway or a trusted proxy may send, and has_credential if it has a credential that a policy hides.
-- @tparam boolean matches_original true if the condition holds for the original set, and false if it holds for the sanitized set
local function run_ambiguous_if(r, scope, matches_original)
    local state, original = r.snippet, r.snippet.original
    local effect = effect_of(scope)

    -- A forged header must not choose the route, and a rewritten path must not reveal anything about a credential. Fail closed.
    if effect == MAY_REROUTE and original.may_be_forged then
        r:note("a rule depends on a header that only trusted proxies may send")
        return r:answer(FORBIDDEN, "forbidden")
    end
    if effect == MAY_REROUTE and original.has_credential then
        r:note("a rewrite depends on a credential that a policy withholds")
        return r:answer(FORBIDDEN, "forbidden")
    end

    -- For a block such as { return 403; }, the original headers normally decide whether it runs. But a forged header must not get a client
    -- past "if ($http_x_user != admin) { return 403; }". So if a header may be forged, the block runs no matter which set has matched.
    if effect ~= ONLY_SETS_VARIABLES then
        if matches_original or original.may_be_forged then
            return enter_scope(r, scope)
        end
        return nil
    end

    -- What is left is a block such as { set $blocked 1; }. It changes only the set of variables for which the condition is true.
    if matches_original then
        if scope.own_access then
            state.pending_access_lists[#state.pending_access_lists + 1] = scope.own_access
        end
        for _, action in ipairs(scope.actions or EMPTY) do
            if action.name ~= "args" then -- $args would leak the value into the real query
                original_headers.call(r, assign, action)
            end
        end
        return nil
    end
    -- Only the sanitized set has matched. Hide the original variables while the block runs, or handlers.set would change them too.
    state.original = nil
    enter_scope(r, scope)
    state.original = original
    -- enter_scope has also queued the block's allow/deny list. As for a `return`, the original headers decide whether that list applies,
    -- unless they may be forged. The original headers did not match, so take the list off the queue again.
    if scope.own_access and not original.may_be_forged then
        state.pending_access_lists[#state.pending_access_lists] = nil
    end
end

handlers["if"] = function(r, action)
    local matches_original = r.snippet.original and original_headers.call(r, test_condition, action)
    local matches_sanitized = test_condition(r, action)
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
        original_headers.call(r, assign, action) -- keep the original variables in step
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
    -- If this `return` produces an error page, the error_page rule has chosen the status, and r.reason says why the request failed.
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
    return action.stop -- the rewrite's flag: "last", "break" or nil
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
