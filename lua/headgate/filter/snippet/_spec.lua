local response = require "headgate.filter.snippet.response"
local run = require "spec.support.filter"

describe("the flags of cookies", function()
    local function sent(cookies)
        local ngx = { header = { ["Set-Cookie"] = cookies } }
        _G.ngx = ngx
        local function find(name)
            if name == "slow" then
                return nil, nil, "too slow"
            end
            return name == "session" or nil
        end
        response.received({ re = { find = find } },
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

describe("a program", function()
    it("answers with its variables", function()
        local seen = run({ rules = { program = { http = {}, server = {}, paths = { actions = {
            { verb = "set", name = "a", value = "${host}" },
            { verb = "answer", status = 200, value = "hello ${a}" },
        } } } } })
        assert.same({ 200, "hello a.test" }, { seen.status, seen.body, seen.backend })
    end)
end)
