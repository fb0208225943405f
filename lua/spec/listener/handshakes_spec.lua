local handshakes = require "headgate.listener.handshakes"

--- Simulate a TLS handshake on a Gateway listener.
-- @treturn string the IDs of the offered certificates, "generated" for the fallback from nginx.conf, or the reason for the rejection
local function offered(listener, server_name)
    local chains = {}
    local rejected -- the reason, if the handshake is rejected
    local function succeed() return true end
    local handlers = handshakes.new({
        ssl = {
            server_name = function() return server_name end,
            clear_certs = succeed,
            set_priv_key = succeed,
            set_cert = function(chain)
                chains[#chains + 1] = chain
                return true
            end,
        },
        -- Every connection arrives on a TLS port of a Gateway, and selects the given listener.
        listeners = {
            in_use = succeed,
            port = function() return { tls = true } end,
            choose = function() return listener end,
        },
        state = { stamp = function() return 1 end }, -- the version of the configuration, which never changes here
        connection = {
            destination = function() return "192.0.2.10", 443 end,
            ca_bundle_id = function() return "the old CAs" end,
        },
        parsed = function(id) return { chain = id } end, -- parses a certificate; here its ID stands for its chain
        reject = function(reason) rejected = reason end,
    })
    local ingress_handler = error -- must not be called for a Gateway listener
    local choose_certificate = handlers.certificate(ingress_handler)
    choose_certificate()
    if rejected then
        return rejected
    elseif #chains == 0 then
        return "generated"
    end
    return table.concat(chains, " ")
end

-- Describe one certificate of a listener. `only` means that the daemon has assigned it to the name, so it is offered alone.
local function entry(id, algorithm, name, only)
    return { certificate = id, algorithm = algorithm, names = { name }, only = only }
end

describe("the certificates of a listener", function()
    it("offers only the certificate that the daemon has chosen for a name", function()
        local listener = { certificates = {
            entry("wildcard", "ECDSA", "*.apps.test", true),
            entry("imported", "RSA", "a.apps.test", true),
            entry("own-ecdsa", "ECDSA", "*.apps.test"),
            entry("own-rsa", "RSA", "*.apps.test"),
        } }
        assert.equal("imported", offered(listener, "a.apps.test"))
        assert.equal("wildcard", offered(listener, "b.apps.test"))
        -- Without an assigned certificate, the listener's own certificates are offered, one for each algorithm.
        assert.equal("own-ecdsa own-rsa", offered(listener, "other.test"))
    end)

    it("uses the generated certificate only for the names that wait for ACME", function()
        local listener = {
            certificates = { entry("issued", "ECDSA", "a.apps.test", true) },
            waiting = { "shop.test", "*.apps.test" },
        }
        assert.equal("generated", offered(listener, "SHOP.test"))
        assert.equal("generated", offered(listener, "b.apps.test"))
        assert.equal("issued", offered(listener, "a.apps.test"))
        assert.equal("no-certificate", offered(listener, "other.test"))
        assert.equal("no-certificate", offered(listener, nil))
        -- The fake connection was set up with "the old CAs", so this simulates a change of the client CAs during the handshake.
        listener.authorities = "the new CAs"
        assert.equal("client-ca-unavailable", offered(listener, "a.apps.test"))
        listener.closed = true -- the listener fails closed
        assert.equal("no-certificate", offered(listener, "shop.test"))
    end)
end)
