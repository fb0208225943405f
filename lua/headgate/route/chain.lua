--- Append the call hook(conf, r) to a chain of calls. The chain stops at the first result that is neither nil nor false, and returns that
-- result. It is made of closures, because LuaJIT compiles short loops badly.
-- For example, chain(chain(nil, a, conf_a), b, conf_b) is a function(r) that returns a(conf_a, r) or b(conf_b, r) or false.
-- @tparam function|nil before the chain so far
-- @tparam function hook a hook of a filter; it gets the filter's configuration (conf) and the request (r)
-- @treturn function function(r)
return function(before, hook, conf)
    if not before then
        return function(r) return hook(conf, r) or false end
    end
    return function(r) return before(r) or hook(conf, r) or false end
end
