-- Tests of password authentication. Password hashes are slow to compute, so checks go through a queue (hasher), and their results are
-- cached. The fakes skip Base64 decoding, so an Authorization header is written as "Basic ann:secret".
local basic = require "headgate.filter.basicauth.basic"
local crypt = require "headgate.filter.basicauth.crypt"
local digest = require "headgate.filter.basicauth.digest"
local hasher = require "headgate.filter.basicauth.hasher"
local run_filter = require "spec.support.filter"

describe("the queue of password checks", function()
    -- run_timer processes the queue, and `checked` lists the keys in the order of their checks.
    local queue, run_timer, checked
    before_each(function()
        checked = {}
        queue = hasher.new({
            spawn = function(f) run_timer = f return true end,
            semaphore = {
                new = function() return { wait = coroutine.yield, post = function() end } end,
            },
        })
    end)

    --- Queue a check from a coroutine that stands for a request. The check with the key "broken" raises an error.
    -- @treturn function|nil call it after run_timer() to get the result; nil if the queue is full
    local function enqueue(namespace, client, key)
        local request = coroutine.wrap(function()
            return queue:run({
                namespace = namespace, client = client, key = key,
                check = function()
                    checked[#checked + 1] = key
                    if key == "broken" then
                        error("no thread", 0) -- level 0 keeps the source position out of the message
                    end
                    return true
                end,
            })
        end)
        -- A queued request waits on the fake semaphore, which yields a truthy value. A rejected request returns nil at once.
        local is_waiting = request()
        if not is_waiting then
            return nil
        end
        return request
    end

    it("lets namespaces take turns, and checks the same password once", function()
        enqueue("a", "x", "a1")
        enqueue("a", "x", "a2")
        local again, broken = enqueue("a", "y", "a1"), enqueue("b", "x", "broken")
        run_timer()
        assert.same({ "a1", "broken", "a2" }, checked)
        assert.is_true(again())
        assert.same({ nil, "no thread" }, { broken() })
    end)

    it("is bounded for a client and for a namespace", function()
        local max_per_client, max_per_namespace = 16, 128
        for i = 1, 200 do
            assert.equal(i <= max_per_client, enqueue("a", "x", "a" .. i) ~= nil) -- always the same client
            assert.equal(i <= max_per_namespace, enqueue("b", "x" .. i, "b" .. i) ~= nil) -- a new client each time
        end
        run_timer()
        assert.truthy(enqueue("a", "x", "later"))
    end)
end)

-- basic.new returns a function check(settings, password hashes by user, request), whose first result is an HTTP status.
-- It calls the request's `append` function to copy the Authorization header into a buffer.
describe("an nginx without threads", function()
    it("hashes in the worker, and then sleeps for the time that the hash took", function()
        local hash, now, slept = crypt.hash, 10, nil
        finally(function() crypt.hash = hash end)
        crypt.hash = function(password)
            now = now + 2 -- hashing takes two seconds
            return "$" .. password
        end
        local function unchanged(text) return text end
        local function noop() end
        local check = basic.new({
            ngx = {
                decode_base64 = unchanged, update_time = noop, sleep = function(s) slept = s end,
            },
            now = function() return now end, get = noop,
            sign = tostring, store = function() return { get = noop, set = noop } end,
            hasher = { run = function(_, job) return job.check() end },
        })
        local r = { append = function(out) out:put("Basic ann:secret") end }
        assert.equal(200, check({ namespace = "n" }, { ann = "$secret" }, r))
        assert.equal(401, (check({ quoted_realm = "", namespace = "n" }, { ann = "$other" }, r)))
        assert.equal(2, slept)
    end)
end)

describe("an accepted Authorization header", function()
    it("is cached only for the same users and configuration version", function()
        local lookups, staff = 0, { ann = "right" }
        local check = basic.new({
            ngx = { decode_base64 = tostring }, now = function() return 0 end, sign = tostring,
            store = function()
                lookups = lookups + 1
                -- The key is the namespace, the stored hash and the password.
                return { get = function(_, key) return key == "n\0right\0right" end }
            end,
        })
        -- `stamp` is the configuration version. Returns "STATUS after N", where N counts the lookups in the shared store. A hit in the
        -- worker's cache leaves N unchanged.
        local function send_password(password, users, stamp)
            local r = { stamp = stamp, append = function(out) out:put("Basic ann:", password) end }
            return check({ quoted_realm = "", namespace = "n" }, users, r) .. " after " .. lookups
        end
        assert.equal("200 after 1", send_password("right", staff, 1))
        assert.equal("200 after 1", send_password("right", staff, 1)) -- a cache hit
        assert.equal("401 after 2", send_password("wrong", staff, 1))
        assert.equal("401 after 3", send_password("wrong", staff, 1)) -- the worker does not cache a rejected header
        assert.equal("401 after 4", send_password("right", { ann = "other" }, 1)) -- another user list
        assert.equal("200 after 5", send_password("right", staff, 2)) -- a new configuration version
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
    -- Send ann's password to a route with the named user list. In the result, `sent` holds the headers for the backend.
    -- Only the list "staff" exists. The result's `backend` is "main" if the request was forwarded to the route's backend.
    local function send_password(password, users)
        local hash = crypt.hash
        finally(function() crypt.hash = hash end)
        crypt.hash = function(text) return "{PLAIN}" .. text end
        return run_filter({ auth = { password = { users = users, realm = "r", namespace = "n" } } }, {
            var = { http_authorization = "Basic ann:" .. password }, sent = { authorization = "x" },
            objects = { staff = { ann = "{PLAIN}right" } },
        })
    end

    it("admits the right password, and keeps it from the backend", function()
        local result = send_password("right", "staff")
        assert.same({ "main", {} }, { result.backend, result.sent })
    end)

    it("challenges a wrong password", function()
        local result = send_password("wrong", "staff")
        assert.same({ 401, 'Basic realm="r"' }, { result.status, result.header["WWW-Authenticate"] })
    end)

    it("admits nobody if the users are missing", function()
        assert.equal(503, send_password("right", "gone").status)
    end)
end)
