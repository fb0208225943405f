local dry_run = require "headgate.filter.snippet.dry_run"
local flow = require "headgate.filter.snippet.flow"
local request = require "headgate.pdk.request"
local response = require "headgate.filter.snippet.response"
local run = require "spec.support.filter"
local scopes = require "headgate.filter.snippet.scopes"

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

describe("a dry run", function()
    local function refuses(action)
        local conf = { program = { http = {}, server = {}, paths = { actions = { action } } } }
        scopes.prepare(conf.program)
        local route = { steps = { rules = conf }, made_by = { "Ingress", "n", "i" } }
        _G.ngx = nil -- whatever would reach nginx raises an error
        local r = setmetatable({ route = route, path = "/b", served = { route = route } },
            request.metatable({
                get = function() return "/a" end, re = { match = function() return {} end },
            }))
        return dry_run.refuses(flow.route, conf, r)
    end

    it("reports an answer, and changes nothing of the request", function()
        assert.is_true(refuses({ verb = "answer", status = 200, value = "text" }))
        assert.is_true(refuses({ verb = "redirect", status = 302, value = "https://b.test" }))
        assert.is_false(refuses({ verb = "set", name = "args", value = "a=1" }))
        assert.is_false(refuses({ verb = "rewrite", pattern = "^", value = "/c", stop = "break" }))
    end)
end)
