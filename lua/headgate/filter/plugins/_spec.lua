require "spec.support.openssl"
local cjson = require "cjson"

local budget = require "headgate.filter.plugins.budget"
local calls = require "headgate.filter.plugins.calls"
local code = require "headgate.filter.plugins.code"
local library = require "headgate.filter.plugins.library"
local run = require "spec.support.filter"
local view = require "headgate.filter.plugins.view"

local function load(source, hooks)
    return code.load({ name = "p", source = source, hooks = hooks or { "access" } })
end

--- Run the text of a hook, and return its error.
local function failure_of(text)
    local plugin = assert(load("return { access = function()\n" .. text .. "\nend }"))
    local ok, why = budget.run(false, plugin.access)
    assert.is_nil(debug.gethook())
    return not ok and why or nil
end

local function sorted_keys(t)
    local keys = {}
    for key in pairs(t) do
        keys[#keys + 1] = key
    end
    table.sort(keys)
    return keys
end

describe("plugins", function()
    -- Plugins in the field rely on these names. Add to the lists; never remove or rename.
    it("keep their interface, and the reference has all of it", function()
        run({}) -- it leaves a fake ngx
        local _, methods, fields = view.metatable({})
        local globals, names = library.new(), {}
        for _, name in ipairs(sorted_keys(globals)) do
            local inner = type(globals[name]) == "table" and sorted_keys(globals[name])
            names[#names + 1] = inner and name .. "(" .. table.concat(inner, " ") .. ")" or name
        end
        assert.equal("add_response_header arg body call cookie count header headers log respond "
            .. "response_header send set_header set_path set_query set_response_header set_status "
            .. "skip_body", table.concat(sorted_keys(methods), " "))
        assert.equal("claims client ctx duration host id method path policy query scheme status",
            table.concat(sorted_keys(fields), " "))
        assert.equal("assert base64(decode encode) crypto(equal hmac_sha256 sha256) error ipairs "
            .. "json(decode encode null) math(abs ceil exp floor fmod huge log max min modf pi pow "
            .. "random sqrt) next os(date time) pairs pcall select setmetatable string(byte char "
            .. "find format gmatch gsub len lower match rep reverse sub upper) table(concat insert "
            .. "remove sort) tonumber tostring type unpack url(decode encode)",
            table.concat(names, " "))

        local file = assert(io.open("../docs/reference/plugins.md"))
        local page = file:read("*a")
        file:close()
        for name in pairs(methods) do
            assert.truthy(page:find("`r:" .. name .. "(", 1, true), name)
        end
        for name in pairs(fields) do
            assert.truthy(page:find("`r." .. name .. "`", 1, true), name)
        end
        for name in table.concat(names, " "):gmatch("[%w_]+") do
            assert.truthy(page:find("`" .. name .. "[`(]"), name)
        end
    end)

    it("are refused with file and line", function()
        assert.matches("^p.lua:2: invalid escape", select(2, load('\nreturn "\\d"')))
        assert.matches("^p.lua:1: there is no global require", select(2, load('require "ffi"')))
        assert.matches("^p.lua:1: x is not declared", select(2, load("x = 1")))
        assert.matches("^p.lua:1: it runs too long", select(2, load("while true do end")))
        assert.matches("hook log is not a function", select(2, load("return {log=1}", { "log" })))
        assert.is_nil((load(string.dump(function() end))))
    end)

    it("cannot run for ever", function()
        for _, text in ipairs({
            "while true do end",
            "local function f() return f() end f()",
            "while true do pcall(function() while true do end end) end",
            "('x'):gsub('x', function() repeat until false end)",
            "local s = '' while true do s = s .. ('x'):rep(100) end",
            "while true do url.encode('a b') end",
        }) do
            assert.matches("^p.lua:2: it runs too long", failure_of(text))
        end
        assert.matches("stack overflow",
            failure_of("local function f() while true do pcall(f) end end f()"))
        assert.is_nil(failure_of("for _ = 1, 100000 do end"))
    end)

    it("catch their own errors, and change only their own libraries", function()
        assert.is_nil(failure_of("assert(not pcall(error, 'x')) string.lower = nil"))
        assert.is_function(string.lower)
        assert.matches("error that is a table", failure_of("error({})"))
        assert.matches("^p.lua:2: crypto.sha256 takes a string", failure_of("crypto.sha256(1)"))
    end)

    it("leave no hook behind while they wait", function()
        local hook_meanwhile = "not run"
        local plugin = assert(load("return { access = function(wait) wait() while 1 do end end }"))
        local _, why = budget.run(false, plugin.access, function()
            budget.wait({}, function() hook_meanwhile = debug.gethook() end)
        end)
        assert.is_nil(hook_meanwhile)
        assert.matches("it runs too long", why)
    end)

    describe("on a route", function()
        local function request(text, entry, o)
            entry, o = entry or {}, o or {}
            entry.policy, entry.name, entry.hooks = "n/p", "p", { "access" }
            entry.code, entry.use = "code", "use"
            o.objects = {
                code = text and assert(load("return { access = function(r, config) " .. text
                    .. " end }")),
                use = { config = cjson.decode('{"name": "X-A"}'), endpoints = {
                    url = { to = { upstream = "up" }, host = "h", target = "/base/?k=1" },
                } },
                up = { count = 1 },
            }
            return run({ plugins = { list = { entry } } }, o)
        end

        it("change the request, or answer it at once", function()
            local seen = request("r:set_header(config.name, 7)")
            assert.same({ "7", "main" }, { seen.sent["x-a"], seen.backend })
            seen = request("pcall(r.respond, r, 403) r:set_header('X-A', 1)")
            assert.same({ 403 }, { seen.status, seen.sent["x-a"], seen.backend })
        end)

        it("fail the request, unless they are optional or it is exempt", function()
            for _, text in ipairs({
                "error('x')", "r:set_header('Content-Length', 1)", "r:set_header('a b', 1)",
                "r:set_header('X-A', {})", "r:set_status(200)", "r.header('a')", "r.path = '/'",
                "local _ = r.paht", "r:set_path('/a/../admin')", "r:call('http://other.test')",
                "r:call('url', { path = '/%2e%2e/admin' })", "r:call('url', { header = {} })",
                "while true do pcall(r.call, r, 'url') end", "r:respond(99)",
            }) do
                local seen = request(text)
                assert.same({ 500 }, { seen.status, seen.backend }, text)
                assert.equal("main", request(text, { optional = true }).backend, text)
            end
            assert.equal("main", request("error('x')", { except = { { path = "/a" } } }).backend)
            assert.is_nil(request(nil).backend)
        end)

        it("cannot read a request that they have kept", function()
            local source = "if config.kept then r:set_header('X-A', config.kept.path) end "
                .. "config.kept = r"
            assert.equal(500, request(source, nil, { requests = 2 }).status)

            local state, meanwhile = { hook = "access" }, nil
            budget.run(true, budget.wait, state, function() meanwhile = state.hook end)
            assert.same({ false, "access" }, { meanwhile, state.hook })
        end)

        it("read a cookie by its whole name, in linear time", function()
            local function value_in(header)
                local o = { var = { http_cookie = header } }
                return request("r:set_header('X-A', r:cookie('id'))", nil, o).sent["x-a"]
            end
            assert.equal("2=", value_in("ID=0;no id=1; id=2= ; id=3"))
            assert.is_nil(value_in("id; =id"))
            assert.equal("1", value_in(("a"):rep(2 ^ 20) .. "; id=1")) -- or this takes hours
        end)

        it("leave room for the r:send of other namespaces", function()
            run({})
            _G.ngx.timer.at = function() return true end -- nothing is ever delivered
            local send = calls.new({}).send
            local function anything() return {} end
            local r = { refresh = anything, get = anything, upstream = anything, permit = anything }
            local function accepted(policy)
                local use = { endpoints = { url = { to = {}, host = "h", target = "/" } } }
                local n = 0
                while send({ r = r, use = use, entry = { policy = policy } }, "url") do
                    n = n + 1
                end
                return n
            end
            assert.same({ 32, 0, 16, 8 },
                { accepted("a/p"), accepted("a/q"), accepted("b/p"), accepted("c/p") })
        end)

        it("call only below their URLs, and no input ends a line of the call", function()
            local alphabet = { "\r", "\n", "\0", " ", "#", "a", ":", "%" }
            for _ = 1, 200 do
                local bytes = {}
                for i = 1, 6 do
                    bytes[i] = "\\" .. ("%03d"):format(alphabet[math.random(#alphabet)]:byte())
                end
                local seen = request(([[local s = "%s" r:call("url", { method = "GET" .. s,
                    path = "/" .. s, query = s, headers = { A = s } })]]):format(
                    table.concat(bytes)))
                local head = table.concat(seen.calls[1].head)
                assert.matches("^GET%S+ /base/%S+%?k=1&%S+ HTTP/1.1\r\nHost: h\r\na: [^\r\n]+\r\n$",
                    head)
            end
        end)
    end)
end)
