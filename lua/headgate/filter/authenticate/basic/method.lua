--- The HTTP Basic authentication method (basic.Conf in Go). Users and passwords come from a Kubernetes Secret. docs/internals/pdk.md
-- has the full interface.
--
-- `conf` holds this method's settings from an EdgePolicy, and `r` is the request. To "withhold" a header means to remove it from the
-- request, while keeping its value for the access checks. By default, the backend therefore never sees the password.
local credentials = require "headgate.pdk.credentials"
local passwords = require "headgate.filter.basicauth.passwords"

local _M = { title = "a password" } -- names the method in messages

--- Put the withheld Authorization header back, if this method has authenticated the request. This implements the setting forwardPassword.
local function restore_password(conf, policy_name, r)
    -- The request stores the client's identity claims under the policy's name. The policy may have several methods, and the claim iss shows
    -- which of them has authenticated the request.
    local claims = r[policy_name]
    if not claims or claims.iss ~= conf.issuer then
        return
    end
    local header = credentials.withheld(r, "authorization")
    -- Forwarding is forbidden if another check of the route keeps the same header from the backend.
    if header and credentials.may_forward(r.route, "authorization", policy_name) then
        ngx.req.set_header("Authorization", header)
    end
end

function _M.new(pdk)
    local check_password, users_of = passwords.checker(pdk)
    -- `early` returns true if the method can run while the request is still being routed, which saves an internal redirect in nginx. On
    -- that fast path, it cannot add request headers, as forwardPassword must.
    local hooks = { early = function(conf) return not conf.forwardPassword end }

    -- Prepare the method when a route is loaded. policy_conf holds the policy's name, and its `except` list of requests that need no
    -- password. policy_level is a number that says where the policy is attached, such as to the Gateway or to the route.
    function hooks.build(conf, route, policy_conf, policy_level)
        passwords.build(conf)
        local policy_namespace = policy_conf.policy:match("^[^/]*") -- the policy's name has the form "namespace/name"
        local route_namespace = route.made_by[2] -- made_by is the route's Kubernetes object: { kind, namespace, name, ... }
        local same_namespace = policy_namespace == route_namespace

        -- Report whether the request's Authorization header is meant for this policy, and must therefore be withheld. In two cases, the
        -- header is left for the backend, which may have passwords of its own:
        --   - The policy does not know the user.
        --   - The policy exempts the request, and the route is in the policy's own namespace. A route of another namespace must never
        --     get the policy's passwords, not even on an exempt path.
        local function is_meant_for_this_policy(r)
            local user = r.get("remote_user") -- the user name that nginx has parsed from the header
            if not user then
                return false
            end
            if same_namespace and r:exempt(policy_conf) then
                return false
            end
            -- `users` maps names to password hashes. If it is not loaded, withhold the header to be safe.
            local users = users_of(conf, r)
            return not users or users[user] ~= nil
        end
        -- Declaring the header as a credential hides it from the backend and from other filters.
        credentials.declare_credential(route, "authorization", {
            id = policy_conf.policy, owner = policy_level, recognizes = is_meant_for_this_policy,
            forwarded = conf.forwardPassword,
        })
        if conf.forwardPassword then
            -- A handover is a function that runs after all checks have allowed the request.
            credentials.declare_handover(route, function(r)
                restore_password(conf, policy_conf.policy, r)
            end)
        end
    end

    -- Check the request's password. There are three possible results:
    --   - the user's claims, if the password is right
    --   - nil, if the request has no Basic credentials
    --   - nil and an HTTP status, if the check has failed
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
