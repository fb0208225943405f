local client_certificate = require "headgate.filter.clientcertificate.handler"

-- nginx verifies a client certificate with the CA bundle that nginx.conf has for the handshake's server name. The filter must make sure
-- that this is the bundle that the route requires. The two can differ for two reasons: an old worker may have another bundle, and the Host
-- header may name another server than the handshake.
describe("a verified client certificate", function()
    local MISDIRECTED = 421
    local NO_CERTIFICATE = 496 -- a status that only nginx uses
    -- The route requires the CA bundle "1". `resumed_from` is the server name with which a resumed session began: false if it had none, and
    -- nil for a new session.
    local function status(authorities, sni, resumed_from)
        local variables = {
            https = "on", host = "a.shop.test", ssl_server_name = sni,
            ssl_client_verify = "SUCCESS",
            ssl_session_reused = resumed_from ~= nil and "r" or ".",
        }
        _G.ngx = { req = { set_header = function() end } }
        local filter = client_certificate.new({
            get = function(name) return variables[name] end,
            builtin = {
                authorities = authorities, session_name = function() return resumed_from or nil end,
            },
        })
        local r = { host = {}, note = function() end, answer = function(_, code) return code end }
        return filter.first({ authority = "1", verify = "on", subjects = {} }, r) or 200
    end

    it("is accepted if the worker has loaded the route's CA bundle", function()
        assert.equal(200, status({ ["a.shop.test"] = "1" }, "A.shop.test."))
        assert.equal(200, status({ ["*.shop.test"] = "1" }, "a.shop.test"))
    end)

    it("is rejected by a worker with another configuration", function()
        assert.equal(503, status({}, "a.shop.test"))
        assert.equal(503, status({ ["a.shop.test"] = "2" }, "a.shop.test"))
        assert.equal(503, status({ ["a.shop.test"] = "2", ["*.shop.test"] = "1" }, "a.shop.test"))
    end)

    it("is rejected if the handshake was for another name, or for none", function()
        assert.equal(MISDIRECTED, status({ ["*.shop.test"] = "1" }, "b.shop.test"))
        assert.equal(NO_CERTIFICATE, status({ ["*.shop.test"] = "1" }, nil))
    end)

    it("is accepted in a resumed session only if the session began under the same name", function()
        assert.equal(200, status({ ["*.shop.test"] = "1" }, "a.shop.test", "A.shop.test"))
        assert.equal(MISDIRECTED, status({ ["*.shop.test"] = "1" }, "a.shop.test", "b.shop.test"))
        assert.equal(MISDIRECTED, status({ ["*.shop.test"] = "1" }, "a.shop.test", false))
    end)
end)
