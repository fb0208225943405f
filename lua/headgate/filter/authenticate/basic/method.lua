--- The HTTP Basic authentication method (basic.Conf in Go). Users and passwords come from a Kubernetes Secret. docs/internals/pdk.md
-- describes the hooks and the request object `r`.
local credentials = require "headgate.pdk.credentials"
local passwords = require "headgate.filter.basicauth.passwords"

local _M = { title = "a password" }

--- Implement forwardPassword. The Authorization header is normally withheld from the backend; restore it if this method has
-- authenticated the request.
local function restore_password(conf, policy, r)
    -- The client's identity claims are stored under the policy's name. Their issuer shows which method has produced them.
    local claims = r[policy]
    if not claims or claims.iss ~= conf.issuer then
        return
    end
    local header = credentials.withheld(r, "authorization")
    -- Forwarding is forbidden if another check of the route keeps the same header from the backend.
    if header and credentials.may_forward(r.route, "authorization", policy) then
        ngx.req.set_header("Authorization", header)
    end
end

function _M.new(pdk)
    local check_password, users_of = passwords.checker(pdk)
    -- `early` allows the router's fast path, which cannot add request headers.
    local hooks = { early = function(conf) return not conf.forwardPassword end }

    function hooks.build(conf, route, entry, owner)
        passwords.build(conf)
        local policy_namespace = entry.policy:match("^[^/]*") -- entry.policy is "namespace/name"
        local route_namespace = route.made_by[2] -- made_by identifies the route's Kubernetes object
        local same_namespace = policy_namespace == route_namespace

        -- Report whether the Authorization header belongs to this policy and must be withheld. The header is left for the backend if
        -- the policy does not know the user, or if the route is in the policy's namespace and the path is exempt.
        local function recognizes(r)
            local user = r.get("remote_user") -- the user name that nginx has parsed from the header
            if not user then
                return false
            end
            if same_namespace and r:exempt(entry) then
                return false
            end
            -- `users` maps names to password hashes. If it is not loaded, withhold the header to be safe.
            local users = users_of(conf, r)
            return not users or users[user] ~= nil
        end
        -- Declaring the header as a credential hides it from the backend and from other filters.
        credentials.declare_credential(route, "authorization", {
            id = entry.policy, owner = owner, recognizes = recognizes,
            forwarded = conf.forwardPassword,
        })
        if conf.forwardPassword then
            -- A handover is a function that runs after all checks have allowed the request.
            credentials.declare_handover(route, function(r)
                restore_password(conf, entry.policy, r)
            end)
        end
    end

    -- Return the user's claims; nil if the request has no Basic credentials; or nil and an HTTP status.
    function hooks.identify(conf, r)
        local header = credentials.read(r, "authorization") or ""
        if header:sub(1, #"basic "):lower() ~= "basic " then
            return nil
        end
        local status, _, user = check_password(conf, r)
        if status == 200 then
            -- Withhold the header again, in case an nginx configuration snippet has set it since the request arrived.
            credentials.withhold(r, "authorization")
            return { sub = user, iss = conf.issuer }
        end
        return nil, status
    end

    -- Return the status and the WWW-Authenticate challenge for a rejected request. `status` comes from `identify`.
    function hooks.refuse(conf, _, status)
        status = status or 401
        if status ~= 401 then
            return status, nil
        end
        return status, "Basic realm=" .. conf.quoted_realm
    end

    return hooks
end

return _M
