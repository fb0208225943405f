local dry_run = require "headgate.filter.snippet.dry_run"
local flow = require "headgate.filter.snippet.flow"
local request = require "headgate.pdk.request"
local response = require "headgate.filter.snippet.response"
local run_filter = require "spec.support.filter"
local scopes = require "headgate.filter.snippet.scopes"

describe("the flags of cookies", function()
    -- The fake regex engine ignores the pattern. It matches the name "session", and fails with an error for the name "slow".
    local function apply_flags(cookies)
        local ngx = { header = { ["Set-Cookie"] = cookies } }
        _G.ngx = ngx
        local function find(name)
            if name == "slow" then
                return nil, nil, "too slow"
            end
            return name == "session" or nil
        end
        response.edit_backend_headers({ re = { find = find } },
            { cookies = { { pattern = "", remove = {}, append = "; Secure" } } })
        return ngx.header["Set-Cookie"]
    end

    it("are added where the name matches", function()
        assert.same({ "session=1; Secure", "other=2" }, apply_flags({ "session=1", "other=2" }))
    end)

    it("fail closed: the cookie is dropped if the regex fails", function()
        assert.same({ "other=2" }, apply_flags({ "slow=1", "other=2" }))
    end)
end)

describe("a compiled snippet", function()
    it("expands variables in a response body", function()
        -- This program is the compiled form of:
        --   set $a $host; return 200 "hello $a";
        local result = run_filter({ rules = { program = { http = {}, server = {}, paths = { actions = {
            { verb = "set", name = "a", value = "${host}" },
            { verb = "answer", status = 200, value = "hello ${a}" },
        } } } } })
        assert.same({ 200, "hello a.test" }, { result.status, result.body })
        assert.is_nil(result.backend)
    end)
end)

-- A dry run evaluates a snippet for an alternative interpretation of the request's path, without side effects.
-- For example, a backend may read /admin;a as /admin, so the proxy checks whether the snippet would have rejected /admin.
describe("a dry run", function()
    local function refuses(action)
        local conf = { program = { http = {}, server = {}, paths = { actions = { action } } } }
        scopes.prepare(conf.program)
        local route = { steps = { rules = conf }, made_by = { "Ingress", "n", "i" } } -- kind, namespace and name
        _G.ngx = nil -- any use of nginx now raises an error
        -- r is a throwaway request with the alternative path /b, and real_request is the client's request for which it stands in. In this
        -- fake, every nginx variable has the value "/a", and every regex matches.
        local r = setmetatable({ route = route, path = "/b", real_request = { route = route } },
            request.metatable({
                get = function() return "/a" end, re = { match = function() return {} end },
            }))
        return dry_run.refuses(flow.run_program, conf, r)
    end

    it("reports whether the snippet responds, and does not change the request", function()
        assert.is_true(refuses({ verb = "answer", status = 200, value = "text" }))
        assert.is_true(refuses({ verb = "redirect", status = 302, value = "https://b.test" }))
        assert.is_false(refuses({ verb = "set", name = "args", value = "a=1" }))
        assert.is_false(refuses({ verb = "rewrite", pattern = "^", value = "/c", stop = "break" }))
    end)
end)
