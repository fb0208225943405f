local allow = require "headgate.filter.allow.handler"
local run_filter = require "spec.support.filter"

local function response_status(policies, method)
    local result = run_filter({ allow = { list = policies } }, { var = { request_method = method } })
    return result.backend and 200 or result.status
end

local function policy(...)
    return { policy = "a/p", rules = { ... } }
end

describe("allow", function()
    it("requires a request to match all fields of one rule in every policy", function()
        local function policies()
            return {
                policy({ methods = { "GET" } }, { methods = { "PUT", "POST" } }),
                policy({ methods = { "GET", "PUT", "DELETE" }, clients = { all = true } }),
            }
        end
        -- A rule for GET also allows HEAD. POST passes only the first policy, and DELETE only the second.
        for method, want in pairs({ GET = 200, HEAD = 200, PUT = 200, POST = 403, DELETE = 403 }) do
            assert.equal(want, response_status(policies(), method), method)
        end
    end)

    it("does not match a method rule if the request has a method override", function()
        -- A client can send the override in a header or in the query, so the test sets each of these nginx variables in turn. A rule that
        -- names methods must then not match, but a rule that allows all clients still does.
        for _, name in ipairs({ "http_x_http_method_override", "args" }) do
            local function status_with(rule)
                local request = { var = { request_method = "POST", [name] = "_method=DELETE" } }
                local result = run_filter({ allow = { list = { policy(rule) } } }, request)
                return result.backend and 200 or result.status
            end
            assert.equal(403, status_with({ methods = { "POST" } }), name)
            assert.equal(200, status_with({ clients = { all = true } }), name)
        end
    end)

    it("rejects an unauthenticated client if the rule requires claims", function()
        assert.equal(403, response_status({ policy({ claims = { { "sub", "ann" } } }) }))
    end)

    it("fails closed while an IP list is missing, unless another rule matches", function()
        -- No IP list has the name "missing".
        assert.equal(503, response_status({ policy({ clients = { addresses = "missing" } }) }))
        assert.equal(200,
            response_status({ policy({ clients = { addresses = "missing" } }, { methods = { "GET" } }) }))
    end)

    it("has a different fingerprint if the claims come from a different policy", function()
        -- The router compares the results of allow.checks to tell whether two routes enforce the same checks. In this route, the policy
        -- auth_policy authenticates the client.
        local function fingerprint(auth_policy)
            local policies = { { policy = auth_policy, heirs = { "a/p" } } }
            local route = { steps = { authenticate = { list = policies } } }
            local function serialize_entry() return "" end -- the rules are equal, so only the source of the claims can differ
            return allow.checks({ list = { policy() } }, route, serialize_entry)
        end
        assert.are_not.equal(fingerprint("a/one"), fingerprint("a/other"))
    end)
end)
