local basic = require "headgate.filter.basicauth.basic"
local crypt = require "headgate.filter.basicauth.crypt"
local digest = require "headgate.filter.basicauth.digest"
local hasher = require "headgate.filter.basicauth.hasher"
local run = require "spec.support.filter"

describe("the queue of password checks", function()
    local queue, work, checked
    before_each(function()
        checked = {}
        queue = hasher.new({
            spawn = function(f) work = f return true end,
            semaphore = {
                new = function() return { wait = coroutine.yield, post = function() end } end,
            },
        })
    end)

    --- @treturn function|nil gives the result after work(); nil if the check was refused
    local function ask(namespace, client, key)
        local request = coroutine.wrap(function()
            return queue:run({
                namespace = namespace, client = client, key = key,
                check = function()
                    checked[#checked + 1] = key
                    return key ~= "broken" or error("no thread", 0)
                end,
            })
        end)
        return request() and request
    end

    it("lets namespaces take turns, and checks the same password once", function()
        ask("a", "x", "a1")
        ask("a", "x", "a2")
        local again, broken = ask("a", "y", "a1"), ask("b", "x", "broken")
        work()
        assert.same({ "a1", "broken", "a2" }, checked)
        assert.is_true(again())
        assert.same({ nil, "no thread" }, { broken() })
    end)

    it("is bounded for a client and for a namespace", function()
        for i = 1, 200 do
            assert.equal(i <= 16, ask("a", "x", "a" .. i) ~= nil)
            assert.equal(i <= 128, ask("b", "x" .. i, "b" .. i) ~= nil)
        end
        work()
        assert.truthy(ask("a", "x", "later"))
    end)
end)

describe("an nginx without threads", function()
    it("checks a password itself, and then serves others for as long", function()
        local hash, now, slept = crypt.hash, 10, nil
        finally(function() crypt.hash = hash end)
        crypt.hash = function(password)
            now = now + 2
            return "$" .. password
        end
        local function same(text) return text end
        local function nothing() end
        local check = basic.new({
            ngx = {
                decode_base64 = same, update_time = nothing, sleep = function(s) slept = s end,
            },
            now = function() return now end, get = nothing,
            sign = tostring, store = function() return { get = nothing, set = nothing } end,
            hasher = { run = function(_, job) return job.check() end },
        })
        local r = { append = function(out) out:put("Basic ann:secret") end }
        assert.equal(200, check({ namespace = "n" }, { ann = "$secret" }, r))
        assert.equal(401, (check({ quoted_realm = "", namespace = "n" }, { ann = "$other" }, r)))
        assert.equal(2, slept)
    end)
end)

describe("an admitted header", function()
    it("is remembered only for the same users, and until the next push", function()
        local lookups, staff = 0, { ann = "right" }
        local check = basic.new({
            ngx = { decode_base64 = tostring }, now = function() return 0 end, sign = tostring,
            store = function()
                lookups = lookups + 1
                return { get = function(_, key) return key == "n\0right\0right" end }
            end,
        })
        local function ask(password, users, stamp)
            local r = { stamp = stamp, append = function(out) out:put("Basic ann:", password) end }
            return check({ quoted_realm = "", namespace = "n" }, users, r) .. " after " .. lookups
        end
        assert.same({
            "200 after 1", "200 after 1", "401 after 2", "401 after 3", "401 after 4",
            "200 after 5",
        }, {
            ask("right", staff, 1), ask("right", staff, 1), ask("wrong", staff, 1),
            ask("wrong", staff, 1), ask("right", { ann = "other" }, 1), ask("right", staff, 2),
        })
    end)
end)

describe("a digest header", function()
    it("has tokens and quoted strings, each name once", function()
        assert.same({ a = 'x", y', b = "1" }, digest.parse('digest A="x\\", y",b = 1'))
        for _, text in ipairs({ "a=1, A=2", 'a="x\\"', "a", "a=", "=1" }) do
            assert.same({}, digest.parse("Digest " .. text))
        end
    end)
end)

describe("basicauth", function()
    local function ask(password, users)
        local hash = crypt.hash
        finally(function() crypt.hash = hash end)
        crypt.hash = function(text) return "{PLAIN}" .. text end
        return run({ auth = { password = { users = users, realm = "r", namespace = "n" } } }, {
            var = { http_authorization = "Basic ann:" .. password }, sent = { authorization = "x" },
            objects = { staff = { ann = "{PLAIN}right" } },
        })
    end

    it("admits the right password, and keeps it from the backend", function()
        local seen = ask("right", "staff")
        assert.same({ "main", {} }, { seen.backend, seen.sent })
    end)

    it("challenges a wrong one", function()
        local seen = ask("wrong", "staff")
        assert.same({ 401, 'Basic realm="r"' }, { seen.status, seen.header["WWW-Authenticate"] })
    end)

    it("admits nobody if the users are missing", function()
        assert.equal(503, ask("right", "gone").status)
    end)
end)
