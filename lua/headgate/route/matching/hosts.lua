--- Builds the virtual hosts of Gateway API listeners from the daemon's JSON (luastate/rule_host.go), for use by matching.lua.
--
-- A host is an array of rules in order of precedence, with indexes that map paths to positions in that array. For example, a host with
-- the exact path /login and the prefixes /api and / looks like this:
--   { login_rule, api_rule, root_rule, exact = { ["/login"] = 1 }, prefix = { ["/api"] = 2 }, lengths = { 4 }, root = 3 }
--
-- A rule says which requests match, and its route says what happens to them. The daemon pushes the rules of a large host in pages, so
-- that a worker decodes only the pages that have changed.
--
-- The building functions take the table `deps`:
--   build_ingress_host  builds the host of an Ingress
--   route               route(hostname, pushed_route) builds one route
--   for_explain         true to keep the details that `headgate explain` needs
--   dict                the shared dict that holds the pushed configuration
--   decode              decodes JSON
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
-- This value of host.paths tells router:match() that the host belongs to a Gateway API listener.
local GATEWAY_PATHS = { rules = true }
-- The fields of a host that build_indexes() sets. They refer to rules by position.
local INDEXES = {
    "exact", "prefix", -- the first rule for each path
    "lengths", -- the lengths of the prefixes, the longest first
    "root", -- the first rule for the prefix "/"
    "same_path", -- the further rules for a path
    "regex", "regex_index", -- the regex rules, and an index that speeds up their search
    "placeholders", -- the rules that stand for invalid rules, and reject their requests
    "page_starts", -- the first rule of each page
}
local HOST_FIELDS = 16 -- the number of named fields to preallocate

local function copy(route)
    local other = {}
    for field, value in pairs(route) do
        other[field] = value
    end
    return other
end

--- Let ordinary requests skip a route's nginx location, if only requests with a large body need it.
--
-- route.profile names the location with the route's nginx settings, and getting there costs an internal redirect. The daemon sets
-- route.inline if that location differs from "location /" only in how it handles large bodies. This function then returns the route
-- without a profile, so that its requests stay in "location /". for_large_body restores the profile when a large body arrives.
local function hide_body_profile(route)
    if route.inline then
        route.large_profile = route.profile
        route.profile = nil
        route = copy(route) -- a fresh table needs half the memory of the modified one, which saves CPU cache misses
    end
    return route
end

--- Return the route to use for a request with a large body: a cached copy whose profile is set again.
function _M.for_large_body(route)
    if not route.large_body_route then
        local large_body_route = copy(route)
        large_body_route.profile = route.large_profile
        route.large_body_route = large_body_route
    end
    return route.large_body_route
end

--- Return a copy of the route that also describes its rule, for `headgate explain`.
local function with_rule(route, host, rule)
    route = copy(route)
    route.inline = nil
    route.rule = {
        host = host.id, type = rule.type, path = rule.path, when = conditions.describe(rule),
    }
    return route
end

-- Convert a rule from the daemon's JSON. `variants` lists its routes: usually one, or several if the rule splits traffic by weight.
local function build_rule(rule, variants, namespace)
    local built = {
        type = rule.type, path = rule.path, namespace = namespace, route = variants[1],
    }
    built.is_placeholder = rule.vague -- the JSON calls a placeholder "vague"
    built.meets_conditions = conditions.compile(rule) -- tests the method, headers and query; nil without such conditions
    if rule.yields then -- the JSON's name for the paths below this rule that a policy delegates to other namespaces
        built.delegated_paths = rule.yields
    end
    if rule.type == "regex" then
        built.regex = rule.regex
    end
    if rule.weights then -- the rule splits traffic, so each request picks one of the variants
        built.variants = variants
        built.route = nil
        built.bounds = split.bounds(#variants, rule.weights) -- cumulative weights
        for _, variant in ipairs(variants) do
            if sessions.settings_of(variant) then
                built.has_sticky_sessions = true
                break
            end
        end
    end
    return built
end

--- Convert a decoded page, which has a list of routes and a list of rules, into an array of built rules.
local function build_page(deps, host, decoded)
    local routes, page = {}, {}
    local for_explain = deps.for_explain
    for i, pushed in ipairs(decoded.routes) do
        stored_checks.resolve(deps, pushed) -- fills in large access checks, which the daemon pushes separately
        local route = deps.route(host.name, pushed)
        routes[i] = for_explain and route or hide_body_profile(route)
    end
    for i, rule in ipairs(decoded.rules) do
        local variants = {}
        -- rule.to lists the numbers of the rule's routes within the page.
        for k, route_number in ipairs(rule.to) do
            local route = routes[route_number] or error("a rule names a route that is missing", 0)
            matched_identity.mark(route, rule) -- notes whether the rule matches on an identity header, which clients could forge
            variants[k] = for_explain and with_rule(route, host, rule) or route
        end
        local first_route = decoded.routes[rule.to[1]]
        local namespace = first_route.source[2] -- a source is { kind, namespace, name, ... }
        page[i] = build_rule(rule, variants, namespace)
    end
    return page
end

local function ensure_table(holder, key)
    local inner = holder[key]
    if not inner then
        inner = {}
        holder[key] = inner
    end
    return inner
end

local function append(holder, key, value)
    local list = ensure_table(holder, key)
    list[#list + 1] = value
end

--- Store a rule's position in `index`, if it is the first rule for the path `key`. Further rules for that path are listed in
-- host.same_path, under the first rule's position. For example, if the rules 2 and 5 have the same path, same_path[2] is { 5 }.
local function add_to_index(host, index, key, position)
    if index[key] then
        append(ensure_table(host, "same_path"), index[key], position)
    else
        index[key] = position
    end
end

--- Append the rules of a page to the host, and add each of them to the index for its type of path.
local function index_page(host, page)
    local offset = #host
    for i = 1, #page do
        local rule, position = page[i], offset + i
        host[position] = rule
        if rule.is_placeholder then
            append(host, "placeholders", position)
        elseif rule.type == "exact" then
            add_to_index(host, ensure_table(host, "exact"), rule.path, position)
        elseif rule.type == "regex" then
            -- The index needs to know how much literal text the regex starts with, and whether "|" may join it with other regexes.
            local pattern, literal_prefix_length, may_be_joined = rule.regex[1], rule.regex[3], rule.regex[4]
            append(host, "regex", { pattern, position, literal_prefix_length, may_be_joined })
        elseif rule.type ~= "prefix" then
            error("unknown type of path " .. tostring(rule.type), 0)
        elseif rule.path == "" then -- the daemon sends the prefix "/" as ""
            add_to_index(host, host, "root", position) -- the host itself is the index here, so this sets host.root
        else
            add_to_index(host, ensure_table(host, "prefix"), rule.path, position)
            -- The rules are sorted by precedence, so prefixes of equal length follow each other. Do not repeat their length.
            local lengths = ensure_table(host, "lengths")
            if lengths[#lengths] ~= #rule.path then
                lengths[#lengths + 1] = #rule.path
            end
        end
    end
end

local function descending(a, b)
    return a > b
end

local function build_indexes(host, pages)
    for _, page in ipairs(pages) do
        if host.pages then -- only a large host has pages; reuse_indexes() needs to know where each starts
            append(host, "page_starts", #host + 1)
        end
        index_page(host, page)
    end
    sort(host.lengths or NONE, descending)
    host.regex_index = regexes.index(host.regex)
end

-- Report whether two pages would give the same indexes. A page with a regex rule always counts as changed.
local function same_paths(a, b)
    for i, rule in ipairs(a) do
        local other = b[i] or NONE
        local same_entry = rule.path == other.path and rule.type == other.type and rule.is_placeholder == other.is_placeholder
        if rule.regex or not same_entry then
            return false
        end
    end
    return #a == #b
end

--- Reuse the indexes of the previous version if no path has moved, as after most changes. For a large host, rebuilding them
-- takes milliseconds. Returns false if they must be rebuilt.
local function reuse_indexes(host, previous)
    local pages = host.pages
    local previous_pages = previous and previous.pages
    if not previous_pages or #pages ~= #previous_pages then
        return false
    end
    for i, page in ipairs(pages) do
        if page ~= previous_pages[i] and not same_paths(page, previous_pages[i]) then
            return false
        end
    end
    -- Copy all previous rules, and then overwrite those of the changed pages. This avoids reading the unchanged pages, which are not in
    -- the CPU cache. The arguments are move(source, first, last, destination_start, destination).
    move(previous, 1, #previous, 1, host)
    for i, page in ipairs(pages) do
        if page ~= previous_pages[i] then
            move(page, 1, #page, previous.page_starts[i], host)
        end
    end
    for _, field in ipairs(INDEXES) do
        host[field] = previous[field]
    end
    return true
end

--- Build the pages with the given content hashes, reusing those that the previous version of the host has.
-- @treturn table has each page twice: under its position, and under its hash
local function build_pages(deps, host, hashes, previous_pages)
    -- Fetch the JSON of all new pages before decoding any. Decoding takes time, and the next push may remove them from the dict.
    local json_by_position = {}
    for i, hash in ipairs(hashes) do
        if not previous_pages[hash] then
            json_by_position[i] = deps.dict:get("body/" .. hash) or error("a page is missing", 0)
        end
    end
    local pages = new_table(#hashes, #hashes)
    for i, hash in ipairs(hashes) do
        local page = previous_pages[hash]
        if not page then
            local decoded = assert(deps.decode(json_by_position[i]))
            json_by_position[i] = nil -- lets the garbage collector free the text
            page = build_page(deps, host, decoded)
        end
        pages[i] = page
        pages[hash] = page
    end
    return pages
end

local function build_ingress_host(deps, decoded, id, previous)
    for _, pushed in ipairs(decoded.routes or NONE) do
        stored_checks.resolve(deps, pushed)
    end
    local fallback_route = decoded.rest -- the route for requests that match no path
    stored_checks.resolve(deps, fallback_route)
    local host, err = deps.build_ingress_host(decoded, id, previous)
    -- If the Ingress class has its own IP addresses, the ID names the class, as in "shop.example/@internal".
    local class = host and id and class_of(id)
    if class then
        host.id, host.class = id, class
    end
    return host, err
end

local function build_gateway_host(deps, decoded, id, previous)
    local name, listener = match(id, "^([^/]*)/(.*)$") -- the ID is "<hostname>/<listener>"
    local page_hashes = decoded.pages -- nil for a small host, whose JSON is itself the only page
    -- Preallocate a large host. Its length rarely changes, and the table would otherwise be resized a dozen times.
    local host = page_hashes and previous and new_table(#previous, HOST_FIELDS) or {}
    host.id, host.name, host.listener, host.paths = id, name, listener, GATEWAY_PATHS
    if page_hashes then
        host.pages = build_pages(deps, host, page_hashes, previous and previous.pages or NONE)
        if not reuse_indexes(host, previous) then
            build_indexes(host, host.pages)
        end
    else
        build_indexes(host, { build_page(deps, host, decoded) })
    end
    -- On most hosts, the first rule is for "/" and takes every request. Store its route in host.single_route, which saves each request
    -- two table lookups.
    local first_rule = host[1]
    if host.root == 1 and not first_rule.meets_conditions and not first_rule.delegated_paths then
        host.single_route = first_rule.route
    end
    return host
end

--- Return the function that builds any host from its decoded JSON, its ID and its previous version.
function _M.builder(deps)
    -- The wrapper adds the paths that filters serve themselves, such as login callbacks.
    return own_paths.with_own_paths(function(decoded, id, previous)
        if decoded.rules or decoded.pages then
            return build_gateway_host(deps, decoded, id, previous)
        end
        return build_ingress_host(deps, decoded, id, previous)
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

--- Return a function(hostname, label) that reports whether any listener still has a route with that metrics label.
-- Labels contain the hostname without the listener, so that all listeners count in one series.
-- @tparam table deps
--   state      the pushed configuration
--   hosts      the collection of pushed hosts
--   listeners  finds the listeners for a hostname; see listener/listeners.lua
function _M.label_finder(deps)
    return function(name, wanted_label)
        -- A label has one line each for host, object, Service and port. Objects other than Ingresses add their kind as a fifth line.
        local has_four_lines = match(wanted_label, "^[^\n]*\n[^\n]+\n[^\n]*\n[^\n]*$")
        if has_four_lines then
            return false -- the label belongs to an Ingress
        end
        local stamp = deps.state:stamp() -- the version of the configuration
        for id in pairs(deps.listeners:covering(name, stamp)) do -- the IDs of the listeners whose hostname covers the name
            local host = deps.hosts:peek(name .. "/" .. id, stamp)
            if host then
                host.labels = host.labels or labels_of(host)
                if host.labels[wanted_label] then
                    return true
                end
            end
        end
        return false
    end
end

return _M
