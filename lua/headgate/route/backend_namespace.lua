--- Returns the namespace of a route's first backend, such as "shop" for "shop/web/80", or "" if the
-- route has no backend. Uploads count towards the budgets of that namespace.
return function(route)
    local upstream = route.backend
    if not upstream and route.backends then
        upstream = route.backends[1]
    end
    return (upstream or ""):match("^[^/]*")
end
