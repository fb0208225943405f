-- These need nginx, and are not used here.
package.loaded["ngx.resp"], package.loaded["headgate.ffi.response_lines"] = {}, {}
local response = require "headgate.filter.snippet.response"

describe("the flags of cookies", function()
    local function sent(cookies)
        local ngx = { header = { ["Set-Cookie"] = cookies } }
        local function find(name)
            if name == "slow" then
                return nil, nil, "too slow"
            end
            return name == "session" or nil
        end
        response.received({ phase = { ngx = ngx, re = { find = find } } },
            { cookies = { { pattern = "", remove = {}, append = "; Secure" } } })
        return ngx.header["Set-Cookie"]
    end

    it("are added where the name matches", function()
        assert.same({ "session=1; Secure", "other=2" }, sent({ "session=1", "other=2" }))
    end)

    it("are not left off when the regex fails: the cookie is dropped", function()
        assert.same({ "other=2" }, sent({ "slow=1", "other=2" }))
    end)
end)
