local private_response = require "headgate.pdk.private_response"

describe("private_response", function()
    it("removes what lets a shared cache store the response, and keeps the rest", function()
        for control, want in pairs({
            [""] = "private",
            ["public, max-age=60, immutable"] = "private, max-age=60, immutable",
            ["PUBLIC,S-Maxage=600"] = "private",
            ["no-store"] = "private, no-store",
            ['private="X-A, X-B", max-age="5"'] = 'private, max-age="5"',
            ['no-cache="Set-Cookie, public"'] = "private, no-cache",
            [{ "public", "max-age=60" }] = "private, max-age=60",
        }) do
            assert.equal(want, private_response.cache_control(control))
        end
        assert.equal("private", private_response.cache_control(nil))
    end)
end)
