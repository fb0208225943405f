--- Reads and matches the claims of an authenticated client, such as the claims of a JWT. Creating a reader or a matcher also
-- records on the route which claims are needed, so that a login session stores only those claims.
local user = require "headgate.pdk.user"

local concat, find, format = table.concat, string.find, string.format
local gsub, lower, match, sub = string.gsub, string.lower, string.match, string.sub
local ipairs, pairs, type = ipairs, pairs, type

local _M = {}

local NONE = {}
-- These claims are space-separated lists (RFC 8693 section 4.2).
local SPACE_SEPARATED = { scope = true, scp = true }
-- Larger numbers lose precision, so one user's numeric ID could be rounded to another user's ID.
local MAX_EXACT_NUMBER = 2 ^ 53

--- Convert a string, number or boolean to a string. Return nil for other values.
local function text_of(value)
    local kind = type(value)
    if kind == "string" then
        return value
    elseif kind == "number" and value > -MAX_EXACT_NUMBER and value < MAX_EXACT_NUMBER then
        return format(value % 1 == 0 and "%.0f" or "%.14g", value)
    elseif kind == "boolean" then
        return value and "true" or "false"
    end
end
_M.text = text_of

--- Find a claim. A name with dots reaches into objects, unless a claim has that very name. The
-- keys of those objects may contain dots themselves: "kubernetes.io.namespace" finds the key
-- "namespace" of the claim "kubernetes.io". The shortest outer key that leads to a value wins.
-- @return the value, or nil
-- @treturn string|nil the name of the outer claim, if the value was found inside one
local function find_claim(claims, name)
    local value = claims[name]
    local dot = value == nil and find(name, ".", 1, true)
    while dot do
        local outer = sub(name, 1, dot - 1)
        if type(claims[outer]) == "table" then
            value = find_claim(claims[outer], sub(name, dot + 1))
            if value ~= nil then
                return value, outer
            end
        end
        dot = find(name, ".", dot + 1, true)
    end
    return value
end
_M.find = find_claim

--- @treturn string the top-level claim that holds the value of a name
function _M.outermost(claims, name)
    local _, outer = find_claim(claims, name)
    return outer or name
end

-- Returns true if the email address is verified, false if it is marked as unverified, and nil if the claims do not say.
local is_email_verified = user.email_verified
_M.verified = is_email_verified

-- All routes of a large policy share its lists of values (route/stored_checks.lua). These caches
-- let them share the sets that are made of those lists, too.
local WEAK_KEYS = { __mode = "k" }
local sets = setmetatable({}, WEAK_KEYS)
local unions = setmetatable({}, WEAK_KEYS)

--- Return the values of a condition as a set. Email addresses are converted to lower case.
-- @tparam table list the name of a claim, followed by its values, such as { "groups", "admin", "ops" }
local function set_of(list)
    if not sets[list] then
        local claim_name = list[1]
        local set = {}
        for i = 2, #list do
            local value = list[i]
            if claim_name == "email" then
                value = lower(value)
            end
            set[value] = true
        end
        sets[list] = set
    end
    return sets[list]
end

--- Return the union of two sets. The result is cached in unions[a][b].
local function union(a, b)
    unions[a] = unions[a] or setmetatable({}, WEAK_KEYS)
    if not unions[a][b] then
        local both = {}
        for _, set in ipairs({ a, b }) do
            for value in pairs(set) do
                both[value] = true
            end
        end
        unions[a][b] = both
    end
    return unions[a][b]
end

--- Record that a route needs a claim.
-- @tparam table|nil values the set of values that the route checks for, or nil if it needs the whole claim
local function record_needed_claim(route, name, values)
    -- route.named_claims maps each claim to a set of values, or to true if the whole claim is needed.
    local needed = route.named_claims or {}
    route.named_claims = needed
    if not values or needed[name] == true then
        needed[name] = true
        return
    end
    if not needed[name] then
        needed[name] = values -- routes share this set, so it is never changed
        return
    end
    needed[name] = union(needed[name], values)
end

local function escape(character)
    return format("%%%02X", character:byte())
end

--- Format a claim as one string, with commas between list elements. A comma inside an element is percent-encoded,
-- because the group "a,admin" would otherwise be read as two groups. So is a leading or trailing space.
local function format_claim(value)
    if type(value) ~= "table" then
        return text_of(value)
    end
    local texts = {}
    for _, element in ipairs(value) do
        local text = text_of(element)
        if text then
            text = gsub(text, ",", escape)
            text = gsub(text, "^ ", escape)
            text = gsub(text, " $", escape)
            texts[#texts + 1] = text
        end
    end
    return texts[1] and concat(texts, ",") -- nil for an empty list
end

--- Return function(claims), which returns the named claim as a string, or nil.
-- It never returns an email address that the identity provider marks as unverified.
function _M.reader(name, route)
    record_needed_claim(route, name)
    return function(claims)
        if not claims then
            return nil
        end
        if name == "email" and is_email_verified(claims) == false then
            return nil
        end
        local value = find_claim(claims, name)
        local text = format_claim(value)
        return text
    end
end

-- Report whether the verified email address is in the set `wanted`, which may contain patterns such as "*@example.com".
local function email_matches(wanted, claims)
    -- This is stricter than reader(): an address grants access only if it is known to be verified.
    if not is_email_verified(claims) or type(claims.email) ~= "string" then
        return false
    end
    local address = lower(claims.email)
    local domain = match(address, "^[^@]+(@[^@]+)$") -- such as "@example.com"
    if not domain then
        return false
    end
    return wanted[address] or wanted["*" .. domain] or false
end

--- An object can stand for the list of its keys. Zitadel sends roles that way, each with an object
-- as its value. A key with any other value than an object, a list or true does not count, so that
-- {"admin": false} or {"admin": "no"} grants nothing.
-- @treturn table the keys that count, as a list
local function keys_of(object)
    local keys = {}
    for key, value in pairs(object) do
        if value == true or type(value) == "table" then
            keys[#keys + 1] = key
        end
    end
    return keys
end

--- Return the elements of a list, or the keys of an object that count as its elements.
local function elements_of(value)
    local is_object = value[1] == nil
    return is_object and keys_of(value) or value
end

--- Report whether the value of the claim `name`, or one of its elements or words, is in the set `wanted`.
local function value_matches(wanted, value, name)
    if type(value) == "table" then
        for _, element in ipairs(elements_of(value)) do
            if wanted[text_of(element)] then
                return true
            end
        end
        return false
    elseif SPACE_SEPARATED[name] and type(value) == "string" and find(value, " ", 1, true) then
        for word in value:gmatch("[^ ]+") do
            if wanted[word] then
                return true
            end
        end
        return false
    end
    return wanted[text_of(value)] or false
end

--- Return a matcher that requires everything that previous_matcher does, and also a wanted value in the claim `name`.
local function add_condition(previous_matcher, name, wanted)
    if name == "email" then
        return function(claims) return previous_matcher(claims) and email_matches(wanted, claims) end
    end
    return function(claims)
        return previous_matcher(claims) and value_matches(wanted, find_claim(claims, name), name)
    end
end

--- Create a matcher. For example, { { "groups", "admin", "ops" }, { "email", "*@example.com" } } matches a client that is in one of
-- the two groups, and has a verified address at example.com.
-- @tparam table conditions lists of a claim's name and its values (claims.Conditions in Go)
-- @treturn function function(claims) reports whether each named claim has one of its values
function _M.matcher(conditions, route)
    local matches = function(claims) return claims ~= nil end
    for _, list in ipairs(conditions) do
        local name = list[1]
        local wanted = set_of(list)
        if name == "email" then
            -- The email address is needed whole, because it is also matched against patterns such as "*@example.com".
            record_needed_claim(route, name)
        else
            record_needed_claim(route, name, wanted)
        end
        matches = add_condition(matches, name, wanted)
    end
    return matches
end

--- Return the claims that a route's filters need. The result is complete once the route serves requests.
-- @treturn table for each claim name, true if the whole claim is needed, or else the set of values that are checked for
function _M.needed_by(route)
    return route.named_claims or NONE
end

--- Return a reduced copy of the claims, with the claims that identify the user and the claims in `needed`, a result of needed_by().
-- Lists keep only the values that the route checks for.
function _M.reduce(claims, needed)
    local kept = { sub = claims.sub, iss = claims.iss }
    for name, wanted in pairs(needed) do
        local value = find_claim(claims, name)
        if wanted ~= true and type(value) == "table" then
            local list = {}
            for _, element in ipairs(elements_of(value)) do
                local text = text_of(element)
                if wanted[text] then
                    list[#list + 1] = text
                end
            end
            value = list
        end
        kept[name] = value
    end
    user.keep(claims, kept) -- adds the claims that describe the user
    return kept
end

return _M
