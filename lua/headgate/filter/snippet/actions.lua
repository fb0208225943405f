--- Runs set, if, return and rewrite (model.Action), as nginx's rewrite module does.
local claims = require "headgate.filter.snippet.claims"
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

--- What cannot stand in a URL.
_M.UNSAFE = "[^!-~]"

--- @treturn true
function _M.redirect(r, target, status)
    local relative = r.route.steps.rules.program.relative
    return r:redirect(url.location(r, encode(target, _M.UNSAFE), relative), status)
end

local function holds(r, action, value)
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

local function holds_normalized(r, action, raw)
    local path = r.snippet.asked
    return holds(r, action, path .. (match(raw, "%?.*") or ""))
        or action.pattern and not action.negated and holds(r, action, path)
end

local verbs = {}

local function test(r, action)
    local value = action.value(r)
    return holds(r, action, value) or action.normalized and holds_normalized(r, action, value)
        or action.bans_host and holds(r, action, r.get("host")) or false
end

local function assign(r, action)
    local value = action.value(r)
    r.snippet.values[action.name] = action.escape and ngx.escape_uri(value) or value
end

local function enter(r, scope)
    local s = r.snippet
    s.scope, s.lists[#s.lists + 1] = scope, scope.own_access
    return _M.run(r, scope)
end

--- @treturn string|nil "answers" if a block ends the request, "reroutes" if it may reroute it
local function effect(scope)
    for _, action in ipairs(scope.actions or NONE) do
        if action.verb ~= "set" then
            return action.status and (action.verb ~= "rewrite" or action.pattern == "^")
                and "answers" or "reroutes"
        end
    end
end

--- Run an "if" that holds only with the headers that the client claims, or only without them.
local function disputed(r, scope, claimed_holds)
    local s, claimed, does = r.snippet, r.snippet.claimed, effect(scope)
    if does == "reroutes" and claimed.doubted then
        r:note("a rule depends on a header that only trusted proxies may send")
        return r:answer(FORBIDDEN, "forbidden")
    elseif does == "reroutes" and claimed.secret then
        r:note("a rewrite depends on a credential that a policy withholds")
        return r:answer(FORBIDDEN, "forbidden")
    elseif does then
        return (claimed_holds or claimed.doubted) and enter(r, scope) or nil
    elseif not claimed_holds then
        s.claimed = nil
        enter(r, scope)
        s.claimed = claimed
        if scope.own_access and not claimed.doubted then
            s.lists[#s.lists] = nil
        end
        return nil
    end
    s.lists[#s.lists + 1] = scope.own_access
    for _, action in ipairs(scope.actions or NONE) do
        if action.name ~= "args" then
            claims.call(r, assign, action)
        end
    end
end

verbs["if"] = function(r, action)
    local claimed_holds = r.snippet.claimed and claims.call(r, test, action)
    local result = test(r, action)
    if r.snippet.claimed and claimed_holds ~= result then
        return disputed(r, action.scope, claimed_holds)
    elseif result then
        return enter(r, action.scope)
    end
end

verbs["break"] = function() return "break" end

function verbs.set(r, action)
    local s = r.snippet
    assign(r, action)
    if action.name == "args" then
        r:set_query(encode(s.values.args, _M.UNSAFE))
        s.values.args = nil
    elseif s.claimed then
        claims.call(r, assign, action)
    end
end

function verbs.redirect(r, action)
    return _M.redirect(r, action.value(r), action.status)
end

function verbs.answer(r, action)
    local s, status, body = r.snippet, action.status, action.value(r)
    if status == CLOSE and body == "" and r.explaining then
        r:note("a rule closes the connection without an answer (444)")
        return r:answer(FORBIDDEN, "fixed-response")
    end
    r:note("a rule returns " .. status)
    if status >= 400 and body == "" or status == NO_CONTENT or status == NOT_MODIFIED then
        return r:answer(status, "fixed-response")
    end
    return r:respond(s.status or status, r.reason or "fixed-response", body,
        TYPES[lower(match(r.path, "%.(%w+)$") or "")] or s.scope.contentType or "text/html")
end

function verbs.rewrite(r, action)
    local s = r.snippet
    s.groups = variables.match(r, r.path, action.pattern)
    if not s.groups then
        return nil
    end
    local path = action.value(r)
    local query = join_query(action.query and encode(action.query(r), _M.UNSAFE) or "",
        not action.dropQuery and r.get("args"))
    if action.status then
        return _M.redirect(r, query == "" and path or path .. "?" .. query, action.status)
    end
    s.moved, s.internal = true, true
    r:set_path(sub(path, 1, 1) == "/" and path or "/" .. path)
    r:set_query(query)
    return action.stop
end

--- @return true if the request was answered, "last" or "break" if the actions were ended, or nil
function _M.run(r, scope)
    for _, action in ipairs(scope.actions or NONE) do
        local outcome = verbs[action.verb](r, action)
        if outcome then
            return outcome
        end
    end
end

return _M
