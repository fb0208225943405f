-- Tests when a pool is lent again. test/e2e/intermediary runs whole logins through nginx.
local fixture = require "spec.support.fixture"
local windows_login = require "headgate.upstream.windows_login"

-- The fake decoder reads these tokens as the messages of NTLM.
local MESSAGES = { first = "NTLMSSP\0\1\0\0\0", last = "NTLMSSP\0\3\0\0\0" }

describe("windows_login", function()
    local logins, request, now, has_log_phase

    local function start_worker()
        now = 0
        local var = setmetatable({}, { __newindex = function(_, name, value) request[name] = value end })
        logins = windows_login.new({
            config = { login_pools = 16, login_max_age = 10, login_idle = 5 },
            ngx = { var = var, decode_base64 = function(token) return MESSAGES[token] end, log = function() end },
            get = function(name) return request[name] end,
            authorization = function() return fixture.pointer(request.authorization), #request.authorization end,
            place = function() return request end,
            defer = has_log_phase and function(cleanup) request.finish = cleanup end or nil,
            used_keepalive = function() return request.reused end,
            now = function() return now end,
        })
    end

    local function route(connection, authorization, settings, upstream_id)
        request = { connection = connection, authorization = authorization, hg_pool = "07_http__/a?b", headgate_upgrade = "" }
        logins.isolate(settings or {}, upstream_id or "shop/web/80")
        return request.hg_pool
    end

    local function send(connection, authorization, reused)
        local pool = route(connection, authorization)
        request.reused = reused
        logins.begin_try()
        if request.finish then
            request.finish()
        end
        return pool
    end

    local function wait(seconds)
        now = now + seconds
        logins.tick()
    end

    before_each(function()
        has_log_phase = true
        start_worker()
    end)

    it("leaves a quarter of the free pools to other namespaces", function()
        local function count_loans(upstream_id)
            local count = 0
            for connection = 1, 20 do
                count = count + (route(tostring(connection), "NTLM first", {}, upstream_id):find("^login") and 1 or 0)
            end
            return count
        end
        assert.equal(12, count_loans("shop/web/80"))
        assert.equal(0, count_loans("shop/other/80"))
        assert.equal(3, count_loans("office/web/80"))
        assert.equal(1, count_loans("blog/web/80"))
    end)

    it("blames itself only for a last step that has missed the kept connection", function()
        local function is_lost(connection, authorization, reused)
            send(connection, authorization, reused)
            return logins.has_lost_connection()
        end
        for _, case in ipairs({ { reused = true, lost = false }, { reused = false, lost = true }, { lost = false } }) do
            assert.is_false(is_lost("1", "NTLM first", false))
            assert.equal(case.lost, is_lost("1", "NTLM last", case.reused))
        end
        assert.is_true(is_lost("2", "NTLM last", false))
        assert.is_false(is_lost("2", "Negotiate ticket", false))
        assert.is_false(is_lost("2", "Basic last", false))
    end)

    it("lends a pool again as soon as the last step has used up its connection", function()
        assert.equal("login1_any/a?b", send("1", "NTLM first"))
        assert.equal("login1_any/a?b", send("1", "NTLM last", true))
        assert.equal("login1_any/a?b", send("2", "NTLM first"))
    end)

    it("waits for the idle timeout if the last step has opened a new connection, which nginx may keep", function()
        send("1", "NTLM first")
        send("1", "NTLM last", false)
        wait(5)
        assert.equal("login2_any/a?b", send("2", "NTLM first"))
        wait(1)
        assert.equal("login1_any/a?b", send("3", "NTLM first"))
    end)

    it("waits until nginx keeps no connection of the last try, if it never learns that the request has ended", function()
        has_log_phase = false
        start_worker()
        send("1", "NTLM first")
        send("1", "NTLM last", true)
        wait(15)
        assert.equal("login2_any/a?b", send("2", "NTLM first"))
        wait(1)
        assert.equal("login1_any/a?b", send("3", "NTLM first"))
    end)

    it("stops a request whose pool was lent to another while its body arrived", function()
        route("1", "NTLM first")
        local slow_request = request
        wait(16)
        assert.equal("login1_any/a?b", send("2", "NTLM first"))
        request = slow_request
        assert.is_false(logins.begin_try())
    end)

    it("sees a handshake continue only with a token on the connection that began it", function()
        local function continues(connection, authorization)
            request = { connection = connection, authorization = authorization }
            return logins.continues_handshake()
        end
        assert.is_false(continues("1", "NTLM last"))
        send("1", "NTLM first")
        assert.is_true(continues("1", "NTLM last"))
        assert.is_false(continues("2", "NTLM last"))
        assert.is_false(continues("1", "Basic last"))
        send("1", "NTLM last", true)
        assert.is_false(continues("1", "NTLM last"))
    end)

    it("gives a borrowed pool only to the one last step of its handshake", function()
        send("1", "NTLM first")
        assert.equal("unkept_http/a?b", route("2", "NTLM last"))
        assert.equal("unkept_http/a?b", route("1", "Negotiate ticket"))
        assert.equal("unkept_http/a?b", route("1", "NTLM last", { steps = { delivery = { tls = "other" } } }))
        assert.equal("login1_any/a?b", route("1", "NTLM last"))
        assert.equal("unkept_http/a?b", route("1", "NTLM last"))
    end)

    it("recognizes every spelling of a scheme that a backend may accept", function()
        for _, value in ipairs({ "ntlm x", "NEGOTIATE\tx", "\tNegotiate x", "Nego2 x", "CredSSP x", ("\t"):rep(40) .. "NTLM x" }) do
            assert.equal("unkept_http/a?b", route("1", value), value)
        end
        for _, value in ipairs({ "", "Basic first", "Bearer first", "Key x" }) do
            assert.equal("07_http__/a?b", route("1", value), value)
        end
    end)
end)
