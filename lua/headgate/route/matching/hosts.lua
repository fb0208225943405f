--- Builds the hosts of Gateways' listeners for matching.lua, from what luastate/rule_host.go
-- writes. A host is the list of its rules in their order, and indexes that lead to their places. A
-- large one is pushed in pages, of which only the new ones are decoded.
local class_of = require("headgate.route.class").of
local conditions = require "headgate.route.matching.conditions"
local label = require("headgate.telemetry.metrics").label
local new_table = require "table.new"
local matched_identity = require "headgate.route.matched_identity"
local own_paths = require "headgate.route.own_paths"
local regexes = require "headgate.route.regexes"
local sessions = require "headgate.upstream.affinity.sessions"
local split = require "headgate.route.split"
local stored_checks = require "headgate.route.stored_checks"

local match, move, sort = string.match, table.move, table.sort
local ipairs, pairs = ipairs, pairs

local _M = {}

local NONE = {}
-- Tells router:match() that the host is one of these.
local PATHS = { rules = true }
-- The fields of a host that build_indexes() sets. They hold places, not rules.
local INDEXES = {
    "exact", "prefix", "lengths", "root", "same_path", "regex", "index", "vague", "page_starts",
}
local HOST_FIELDS = 16

local function copy(route)
    local other = {}
    for field, value in pairs(route) do
        other[field] = value
    end
    return other
end

--- The copy of an "inline" route that uses its profile.
function _M.for_large_body(route)
    if not route.large then
        local large = copy(route)
        large.profile, route.large = route.large_profile, large
    end
    return route.large
end

--- If a profile only streams bodies or allows larger ones, only requests with such a body need it.
-- Others save the jump to a named location.
local function inlined(route)
    if route.inline then
        route.large_profile, route.profile = route.profile, nil
        route = copy(route) -- half the size, and so fewer misses of the processor's cache
    end
    return route
end

--- A route that knows its rule, for explain.lua.
local function with_rule(route, host, rule)
    route = copy(route)
    route.inline = nil
    route.rule = {
        host = host.id, type = rule.type, path = rule.path, when = conditions.describe(rule),
    }
    return route
end

local function build_rule(rule, variants, namespace)
    local built = {
        type = rule.type, path = rule.path, namespace = namespace, route = variants[1],
    }
    built.holds, built.vague = conditions.compile(rule), rule.vague
    if rule.yields then
        built.yields = rule.yields
    end
    if rule.type == "regex" then
        built.regex = rule.regex
    end
    if rule.weights then
        built.route, built.variants = nil, variants
        built.bounds = split.bounds(#variants, rule.weights)
        for _, variant in ipairs(variants) do
            built.persistent = built.persistent or sessions.of(variant) and true or nil
        end
    end
    return built
end

local function build_page(o, host, decoded)
    local routes, page = {}, {}
    for i, pushed in ipairs(decoded.routes) do
        stored_checks.resolve(o, pushed)
        local route = o.route(host.name, pushed)
        routes[i] = o.whole and route or inlined(route)
    end
    for i, rule in ipairs(decoded.rules) do
        local variants = {}
        for k, n in ipairs(rule.to) do
            local route = routes[n] or error("a rule names a route that is missing", 0)
            matched_identity.mark(route, rule)
            variants[k] = o.whole and with_rule(route, host, rule) or route
        end
        page[i] = build_rule(rule, variants, decoded.routes[rule.to[1]].source[2])
    end
    return page
end

local function table_in(holder, key)
    local inner = holder[key]
    if not inner then
        inner = {}
        holder[key] = inner
    end
    return inner
end

local function append(holder, key, value)
    local list = table_in(holder, key)
    list[#list + 1] = value
end

--- Let a key lead to the first rule that has it, and that rule to the others.
local function link(host, index, key, place)
    if index[key] then
        append(table_in(host, "same_path"), index[key], place)
    else
        index[key] = place
    end
end

local function index_page(host, page)
    local before = #host
    for i = 1, #page do
        local rule, place = page[i], before + i
        host[place] = rule
        if rule.vague then
            append(host, "vague", place)
        elseif rule.type == "exact" then
            link(host, table_in(host, "exact"), rule.path, place)
        elseif rule.type == "regex" then
            append(host, "regex", { rule.regex[1], place, rule.regex[3], rule.regex[4] })
        elseif rule.type ~= "prefix" then
            error("unknown type of path " .. tostring(rule.type), 0)
        elseif rule.path == "" then
            link(host, host, "root", place)
        else
            link(host, table_in(host, "prefix"), rule.path, place)
            local lengths = table_in(host, "lengths") -- the longest come first
            if lengths[#lengths] ~= #rule.path then
                lengths[#lengths + 1] = #rule.path
            end
        end
    end
end

local function longer(a, b)
    return a > b
end

local function build_indexes(host, pages)
    for _, page in ipairs(pages) do
        if host.pages then
            append(host, "page_starts", #host + 1)
        end
        index_page(host, page)
    end
    sort(host.lengths or NONE, longer)
    host.index = regexes.index(host.regex)
end

local function same_paths(a, b)
    for i, rule in ipairs(a) do
        local other = b[i] or NONE
        if rule.path ~= other.path or rule.type ~= other.type or rule.vague ~= other.vague
            or rule.regex then
            return false
        end
    end
    return #a == #b
end

--- Most changes move no path. A large host then keeps its indexes, which take milliseconds to make.
local function keep_indexes(host, previous)
    local pages, before = host.pages, previous and previous.pages or NONE
    if #pages ~= #before or before == NONE then
        return false
    end
    for i, page in ipairs(pages) do
        if page ~= before[i] and not same_paths(page, before[i]) then
            return false
        end
    end
    move(previous, 1, #previous, 1, host) -- at once: the unchanged pages are in no cache
    for i, page in ipairs(pages) do
        if page ~= before[i] then
            move(page, 1, #page, previous.page_starts[i], host)
        end
    end
    for _, field in ipairs(INDEXES) do
        host[field] = previous[field]
    end
    return true
end

--- @treturn table the pages in their order, and by their hashes
local function build_pages(o, host, hashes, known)
    -- All are fetched before any is decoded, because the next push may drop them.
    local pages = new_table(#hashes, #hashes)
    for i, hash in ipairs(hashes) do
        pages[i] = known[hash] or o.dict:get("body/" .. hash) or error("a page is missing", 0)
    end
    for i, hash in ipairs(hashes) do
        pages[i] = known[hash] or build_page(o, host, assert(o.decode(pages[i])))
        pages[hash] = pages[i]
    end
    return pages
end

--- Make the build function of state:kind("host").
-- @tparam table o other: the build function for hosts of Ingresses; route: function(host name,
--   pushed route); whole: routes are to be explained; dict: of the state; decode: of JSON
function _M.builder(o)
    return own_paths.adding(function(decoded, id, previous)
        if not decoded.rules and not decoded.pages then
            for _, pushed in ipairs(decoded.routes or NONE) do
                stored_checks.resolve(o, pushed)
            end
            stored_checks.resolve(o, decoded.rest)
            local host, err = o.other(decoded, id, previous)
            local class = host and id and class_of(id)
            if class then
                host.id, host.class = id, class
            end
            return host, err
        end
        local name, listener = match(id, "^([^/]*)/(.*)$")
        -- A large host mostly keeps its length, and would grow to it in a dozen steps.
        local host = decoded.pages and previous and new_table(#previous, HOST_FIELDS) or {}
        host.id, host.name, host.listener, host.paths = id, name, listener, PATHS
        if decoded.pages then
            host.pages = build_pages(o, host, decoded.pages, previous and previous.pages or NONE)
        end
        if not (host.pages and keep_indexes(host, previous)) then
            build_indexes(host, host.pages or { build_page(o, host, decoded) })
        end
        -- Most hosts send everything to one place: their requests read two tables less.
        host.only = host.root == 1 and not host[1].holds and not host[1].yields and host[1].route
            or nil
        return host
    end)
end

local function labels_of(host)
    local labels = { [label(host.name)] = true }
    for _, rule in ipairs(host) do
        for _, route in ipairs(rule.variants or { rule.route }) do
            labels[route.label] = true
        end
    end
    return labels
end

--- Make function(name, label), which reports whether some listener has a label of the metrics.
-- Labels hold the plain host name, so that all listeners count in one series.
-- @tparam table o state; hosts: state:kind("host"); listeners: see listener/listeners.lua
function _M.label_finder(o)
    return function(name, wanted)
        if match(wanted, "^[^\n]*\n[^\n]+\n[^\n]*\n[^\n]*$") then
            return false -- that of an Ingress
        end
        local stamp = o.state:stamp()
        for id in pairs(o.listeners:covering(name, stamp)) do
            local host = o.hosts:peek(name .. "/" .. id, stamp)
            if host then
                host.labels = host.labels or labels_of(host)
                if host.labels[wanted] then
                    return true
                end
            end
        end
        return false
    end
end

return _M
