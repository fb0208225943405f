--- Decides whether the request to an authentication server may skip the snippet of that server's
-- route (route/own_route.lua).
local scopes = require "headgate.filter.snippet.scopes"

local NONE = {}

--- Might a scope rewrite the path? The backend could answer 200 for the wrong path.
local function rewrites(scope, path, matches)
    for _, action in ipairs(scope.actions or NONE) do
        if action.verb == "rewrite" and not action.status and matches(path, action.pattern)
            or action.scope and rewrites(action.scope, path, matches) then
            return true
        end
    end
    return scope.target ~= nil
end

return function(conf, passed, path, r)
    local failed
    local function matches(subject, pattern)
        local from, _, err = r.re.find(subject, pattern, "jo")
        failed = failed or err
        return from or err
    end
    local program, location = conf.program, scopes.locations(conf, path, matches)()
    if rewrites(program.server, path, matches) or rewrites(program.paths, path, matches)
        or location
        and (conf.restricts or not location.proxies or rewrites(location, path, matches))
        or failed then
        return false
    end
    return not conf.everywhere or passed and passed.id == conf.id
end
