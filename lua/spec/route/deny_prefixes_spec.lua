local deny_prefixes = require "headgate.route.protection.deny_prefixes"

describe("a deny prefix of the type regex", function()
    -- The regexes of these tests are also Lua patterns.
    local function find(path, pattern) return path:find("^" .. pattern) end

    local function rejects(path, re_find, reading)
        local closings = deny_prefixes.build({
            { type = "regex", path = "/v[0-9]/admin", except = { { type = "regex", path = "/v[0-9]/admin/health$" } } },
        })
        return deny_prefixes.find({ re_find = re_find }, { closings = closings }, path, reading) ~= nil
    end

    it("rejects the paths that it matches, but not its exceptions", function()
        assert.is_true(rejects("/v1/admin", find))
        assert.is_true(rejects("/v2/admin/users", find))
        assert.is_false(rejects("/v2/admin/health", find))
        assert.is_false(rejects("/v1/shop", find))
    end)

    it("ignores letter case in a loose reading", function()
        assert.is_false(rejects("/V1/Admin", find))
        assert.is_true(rejects("/V1/Admin", find, { loose = true }))
    end)

    it("fails closed if the regex cannot be evaluated", function()
        assert.is_true(rejects("/v1/shop", function() return nil, nil, "match limit" end))
    end)
end)
