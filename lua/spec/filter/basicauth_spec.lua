-- Tests of password authentication. The fakes skip Base64 decoding, so an Authorization header is written as "Basic ann:secret".
local basic = require "headgate.filter.basicauth.basic"
local crypt = require "headgate.filter.basicauth.crypt"
local digest = require "headgate.filter.basicauth.digest"
local hasher = require "headgate.filter.basicauth.hasher"
local run_filter = require "spec.support.filter"

describe("the queue of password checks", function()
    local queue, run_timer, checked
    before_each(function()
        checked = {}
        queue = hasher.new({
            spawn = function(callback)
                run_timer = callback
                return true
            end,
            semaphore = {
                new = function() return { wait = coroutine.yield, post = function() end } end,
            },
        })
    end)

    --- A coroutine stands for the request. The result resumes it after run_timer(), and is nil if the queue is full.
    local function enqueue(namespace, client, key)
        local resume_request = coroutine.wrap(function()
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
        -- A queued request calls the fake semaphore's `wait`, which is coroutine.yield, so this first call returns the semaphore.
        -- A rejected request returns nil at once.
        local is_waiting = resume_request()
        if not is_waiting then
            return nil
        end
        return resume_request
    end

    it("lets namespaces take turns, and checks the same password once", function()
        enqueue("namespace-a", "client-x", "a1")
        enqueue("namespace-a", "client-x", "a2")
        local result_of_duplicate = enqueue("namespace-a", "client-y", "a1")
        local result_of_broken = enqueue("namespace-b", "client-x", "broken")
        run_timer()
        assert.same({ "a1", "broken", "a2" }, checked) -- namespace a, then b, then a again
        assert.is_true(result_of_duplicate())
        assert.same({ nil, "no thread" }, { result_of_broken() })
    end)

    it("is bounded for a client and for a namespace", function()
        local max_per_client, max_per_namespace = 16, 128
        for i = 1, 200 do
            assert.equal(i <= max_per_client, enqueue("a", "x", "a" .. i) ~= nil)
            assert.equal(i <= max_per_namespace, enqueue("b", "x" .. i, "b" .. i) ~= nil)
        end
        run_timer()
        assert.truthy(enqueue("a", "x", "later")) -- the queue is empty again, so it accepts the client's next check
    end)
end)

local ROUTE_CONF = { quoted_realm = "", namespace = "n" }

local function request_with(password, config_version)
    return { stamp = config_version, append = function(buffer) buffer:put("Basic ann:", password) end }
end

-- Replaces the keyed hash with which the filter builds its cache keys, so that the keys stay readable.
local sign_as_plain_text = tostring

describe("an nginx without threads", function()
    it("hashes in the worker, and then sleeps for the time that the hash took", function()
        local now = 10
        local slept_seconds
        local original_hash = crypt.hash
        finally(function() crypt.hash = original_hash end)
        crypt.hash = function(password)
            now = now + 2
            return "$" .. password
        end
        local function noop() end
        local authenticate = basic.new({
            -- This fake has no run_worker_thread.
            ngx = { decode_base64 = tostring, update_time = noop, sleep = function(seconds) slept_seconds = seconds end },
            now = function() return now end,
            get = noop,
            sign = sign_as_plain_text,
            store = function() return { get = noop, set = noop } end,
            hasher = { run = function(_, job) return job.check() end },
        })
        -- The fake hash of "secret" is "$secret", so the password matches only in the first user list.
        local request = request_with("secret")
        assert.equal(200, authenticate(ROUTE_CONF, { ann = "$secret" }, request))
        assert.equal(401, (authenticate(ROUTE_CONF, { ann = "$other" }, request)))
        assert.equal(2, slept_seconds)
    end)
end)

describe("an accepted Authorization header", function()
    it("is cached only for the same users and configuration version", function()
        local shared_lookups = 0
        local staff = { ann = "stored-hash" }
        local authenticate = basic.new({
            ngx = { decode_base64 = tostring }, now = function() return 0 end, sign = sign_as_plain_text,
            store = function()
                shared_lookups = shared_lookups + 1
                -- The fake shared cache has a result for every key. A key consists of the namespace, the stored hash and the password.
                -- The result is true only for the password "right" with the hash of the list `staff`.
                return { get = function(_, key) return key == "n\0stored-hash\0right" end }
            end,
        })
        local function send_password(password, users, config_version)
            local status = authenticate(ROUTE_CONF, users, request_with(password, config_version))
            return { status = status, shared_lookups = shared_lookups }
        end
        assert.same({ status = 200, shared_lookups = 1 }, send_password("right", staff, 1))
        assert.same({ status = 200, shared_lookups = 1 }, send_password("right", staff, 1)) -- a hit in the worker's cache
        assert.same({ status = 401, shared_lookups = 2 }, send_password("wrong", staff, 1))
        assert.same({ status = 401, shared_lookups = 3 }, send_password("wrong", staff, 1)) -- the worker caches no rejected header
        assert.same({ status = 401, shared_lookups = 4 }, send_password("right", { ann = "other" }, 1))
        assert.same({ status = 200, shared_lookups = 5 }, send_password("right", staff, 2))
    end)
end)

describe("a digest header", function()
    it("has tokens and quoted strings, each name once", function()
        assert.same({ a = 'x", y', b = "1" }, digest.parse('digest A="x\\", y",b = 1'))
        for _, malformed in ipairs({ "a=1, A=2", 'a="x\\"', "a", "a=", "=1" }) do
            assert.same({}, digest.parse("Digest " .. malformed))
        end
    end)
end)

describe("basicauth", function()
    local function send_password(password, user_list_name)
        local original_hash = crypt.hash
        finally(function() crypt.hash = original_hash end)
        crypt.hash = function(text) return "{PLAIN}" .. text end
        return run_filter({ auth = { password = { users = user_list_name, realm = "r", namespace = "n" } } }, {
            var = { http_authorization = "Basic ann:" .. password },
            sent = { authorization = "x" },
            objects = { staff = { ann = "{PLAIN}right" } },
        })
    end

    it("admits the right password, and keeps it from the backend", function()
        local result = send_password("right", "staff")
        assert.equal("main", result.backend)
        assert.same({}, result.sent)
    end)

    it("challenges a wrong password", function()
        local result = send_password("wrong", "staff")
        assert.same({ 401, 'Basic realm="r"' }, { result.status, result.header["WWW-Authenticate"] })
    end)

    it("admits nobody if the users are missing", function()
        assert.equal(503, send_password("right", "gone").status)
    end)
end)
