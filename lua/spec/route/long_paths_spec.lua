local closings = require "headgate.route.protection.deny_prefixes"
local fixture = require "spec.support.fixture"
local router = require "headgate.route.router"
local rule_hosts = require "headgate.route.matching.hosts"

local random = require("spec.support.crowd").random()

local SOURCE = { "HTTPRoute", "shop", "web", "web", "80" }
local SEGMENTS = { "/a", "/b", "/" .. ("c"):rep(123), "/" .. ("c"):rep(140), "/" .. ("C"):rep(140) }

local function draw_path()
    local path = ""
    for _ = 1, random(3) do
        path = path .. SEGMENTS[random(#SEGMENTS)]
    end
    return path
end

--- The patterns are literal beginnings.
local function re_find(subject, pattern)
    return tostring(subject):lower():sub(1, #pattern) == pattern:lower() and 1 or nil
end

local function draw_index(decoded)
    local index = { exact = {}, prefix = {}, lengths = {} }
    for n = 1, 8 do
        local path = draw_path()
        decoded.routes[#decoded.routes + 1] = { backends = { "u" .. #decoded.routes } }
        index[n % 2 == 0 and "exact" or "prefix"][path] = #decoded.routes
        index.lengths[n] = #path
    end
    table.sort(index.lengths, function(a, b) return a > b end)
    return index
end

local function draw_ingress_host(with_regexes)
    local decoded = { name = "h", routes = {} }
    local index = draw_index(decoded)
    if not with_regexes then
        decoded.exact, decoded.prefix, decoded.lengths = index.exact, index.prefix, index.lengths
        return router.build_host(decoded)
    end
    decoded.elder, decoded.regex, index.under = index, {}, {}
    for n = 1, random(8) do
        local path = draw_path()
        decoded.routes[#decoded.routes + 1] = { backends = { "r" .. n } }
        decoded.regex[n] = { path, #decoded.routes, #path }
        index.under[n] = path:lower() .. (random(2) == 1 and "/" or "")
    end
    return router.build_host(decoded)
end

local function draw_gateway_host()
    local decoded = { rules = {}, routes = {} }
    for n = 1, 12 do
        local path, kind = draw_path(), ({ "exact", "prefix", "prefix", "regex" })[random(4)]
        local vague = kind ~= "regex" and random(6) == 1 or nil
        decoded.rules[n] = { type = kind, path = path, regex = { path }, to = { n }, vague = vague }
        decoded.routes[n] = { backends = { "u" .. n }, source = SOURCE }
    end
    return rule_hosts.builder({ route = router.build_route })(decoded, "/listener")
end

local function draw_closed_route()
    local function draw_rule()
        local kind = ({ "exact", "prefix", "beginning", "regex" })[random(4)]
        return { type = kind, path = draw_path(), except = {} }
    end
    local closing = draw_rule()
    closing.except[1] = draw_rule()
    return { closings = closings.build({ closing, draw_rule() }) }
end

describe("a long path in place", function()
    local own = router.new({ re_find = re_find })

    local function compare(draw, ask)
        local found = 0
        for _ = 1, 40 do
            local subject = draw()
            for _ = 1, 40 do
                local path = draw_path() .. ({ "", "", "/", "x" })[random(4)]
                local route = ask(own, subject, path)
                assert.is_true(route == ask(own, subject, fixture.text(path)), path)
                found = found + (route and #path >= 128 and 1 or 0)
            end
        end
        assert.is_true(found > 50)
    end

    it("gets the route of its string on the host of Ingresses", function()
        compare(draw_ingress_host, own.match)
        compare(function() return draw_ingress_host(true) end, own.match)
    end)

    it("gets the route of its string on a listener", function()
        compare(draw_gateway_host, own.match)
    end)

    it("is closed where its string is", function()
        compare(draw_closed_route, own.closing)
    end)
end)
