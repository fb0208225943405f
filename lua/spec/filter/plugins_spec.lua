require "spec.support.openssl"
local cjson = require "cjson"

local budget = require "headgate.filter.plugins.budget"
local calls = require "headgate.filter.plugins.calls"
local code = require "headgate.filter.plugins.code"
local crypto = require "headgate.pdk.crypto"
local library = require "headgate.filter.plugins.library"
local lossless = require "headgate.filter.plugins.lossless"
local networks = require "headgate.filter.plugins.networks"
local run_filter = require "spec.support.filter"
local shared = require "headgate.filter.plugins.shared"
local splitters = require "headgate.filter.plugins.splitters"
local stores = require "spec.support.stores"
local tasks = require "headgate.filter.plugins.tasks"
local view = require "headgate.filter.plugins.view"

local MAY_LOOP, LOOP_FREE = false, true

local function load_plugin(source, hooks)
    return code.load({ name = "p", source = source, hooks = hooks or { "access" } })
end

--- The code is on line 2 of p.lua.
local function failure_of(text)
    local plugin = assert(load_plugin("return { access = function()\n" .. text .. "\nend }"))
    local ok, why = budget.run(MAY_LOOP, plugin.access)
    assert.is_nil(debug.gethook()) -- budget.run must always remove its debug hook
    if ok then
        return nil
    end
    return why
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
    -- Existing plugins rely on these names. Add to the lists, but never remove or rename anything.
    it("keep their interface, and the reference documents all of it", function()
        run_filter({})
        local _, methods, fields = view.metatable({})
        local globals = library.new()
        local names = {}
        for i, name in ipairs(sorted_keys(globals)) do
            if type(globals[name]) == "table" then
                names[i] = name .. "(" .. table.concat(sorted_keys(globals[name]), " ") .. ")"
            else
                names[i] = name
            end
        end
        assert.equal("add_response_header arg body call cookie count each_item each_line "
            .. "get_network get_shared header headers log match_network respond response_header "
            .. "send set_body set_header set_network set_path set_query set_response_header "
            .. "set_shared set_status skip_body", table.concat(sorted_keys(methods), " "))
        assert.equal("claims client ctx duration host id method path policy query scheme status",
            table.concat(sorted_keys(fields), " "))
        assert.equal("assert base64(decode encode) crypto(equal hmac_sha256 sha256) error ipairs "
            .. "json(decode encode lossless null) math(abs ceil exp floor fmod huge log max min "
            .. "modf pi pow random sqrt) net(contains) "
            .. "next os(date time) pairs pcall select setmetatable string(byte char "
            .. "find format gmatch gsub len lower match rep reverse sub upper) table(concat insert "
            .. "remove sort) tonumber tostring type unpack url(decode encode)",
            table.concat(names, " "))

        local file = assert(io.open("../docs/operations/plugins.md"))
        local page = file:read("*a")
        file:close()
        for name in pairs(methods) do
            assert.truthy(page:find("`[rt]:" .. name .. "%("), name) -- r is a request, and t a background task
        end
        for name in pairs(fields) do
            assert.truthy(page:find("`r." .. name .. "`", 1, true), name)
        end
        for name in table.concat(names, " "):gmatch("[%w_]+") do
            assert.truthy(page:find("`" .. name .. "[`(]"), name)
        end
    end)

    it("are refused with file and line", function()
        local function load_error(source, hooks)
            local _, err = load_plugin(source, hooks)
            return err
        end
        assert.matches("^p.lua:2: invalid escape", load_error('\nreturn "\\d"'))
        assert.matches("^p.lua:1: there is no global require", load_error('require "ffi"'))
        assert.matches("^p.lua:1: x is not declared", load_error("x = 1"))
        assert.matches("^p.lua:1: it runs too long", load_error("while true do end"))
        assert.matches("hook log is not a function", load_error("return {log=1}", { "log" }))
        local bytecode = string.dump(function() end)
        assert.is_nil((load_plugin(bytecode)))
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
        assert.matches("it runs too long", failure_of("while 1 do json.lossless.decode('1') end"))
        -- With a full stack, Lua cannot call the debug hook. So pcall must not catch a stack overflow, or this loop would never be stopped.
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

    it("remove the debug hook while they wait", function()
        -- budget.wait(state, f) calls a function that may yield. Other requests run meanwhile, so it must remove the debug hook until f
        -- returns. It must then restore the hook, so that the endless loop after the wait is still stopped.
        local hook_meanwhile = "not run"
        local plugin = assert(load_plugin("return { access = function(wait) wait() while 1 do end end }"))
        local _, why = budget.run(MAY_LOOP, plugin.access, function()
            budget.wait({}, function() hook_meanwhile = debug.gethook() end)
        end)
        assert.is_nil(hook_meanwhile)
        assert.matches("it runs too long", why)
    end)

    describe("on a route", function()
        local function send_request(hook_source, entry, options)
            entry, options = entry or {}, options or {}
            entry.policy = "n/p"
            entry.name = "p"
            entry.hooks = { "access" }
            entry.code = "code"
            entry.use = "use"
            options.objects = {
                code = hook_source and assert(load_plugin("return { access = function(r, config) " .. hook_source .. " end }")),
                use = { config = cjson.decode('{"name": "X-A"}'), endpoints = {
                    url = { to = { upstream = "up" }, host = "h", target = "/base/?k=1" },
                } },
                up = { count = 1 },
            }
            return run_filter({ plugins = { list = { entry } } }, options)
        end

        it("change the request, or answer it at once", function()
            local result = send_request("r:set_header(config.name, 7)")
            assert.same({ "7", "main" }, { result.sent["x-a"], result.backend })
            result = send_request("pcall(r.respond, r, 403) r:set_header('X-A', 1)")
            assert.equal(403, result.status)
            assert.is_nil(result.sent["x-a"], "the plugin must end at r:respond, even within pcall")
            assert.is_nil(result.backend)
        end)

        it("fail the request, unless they are optional or it is exempt", function()
            for _, text in ipairs({
                "error('x')",
                "r:set_header('Content-Length', 1)", -- only the gateway may set this header
                "r:set_header('a b', 1)",
                "r:set_header('X-A', {})",
                "r:set_status(200)", -- there is no response yet
                "r.header('a')", -- a dot instead of a colon
                "r.path = '/'", -- fields are read-only
                "local _ = r.paht", -- a misspelled field
                "r:set_path('/a/../admin')",
                "r:call('http://other.test')", -- not a configured URL
                "r:call('url', { path = '/%2e%2e/admin' })",
                "r:call('url', { header = {} })", -- the option is called `headers`
                "while true do pcall(r.call, r, 'url') end",
                "r:respond(99)",
                "r:set_body({})",
                "r:set_shared('a', {}, 1)",
                "r:set_shared('a', 1)", -- the TTL is missing
                "r:set_shared('a', ('x'):rep(3901), 1)", -- the value is too long
                "r:each_line('url', nil, type)", -- only for background tasks
                "net.contains('10.0.0.0/33', r.client)",
            }) do
                local result = send_request(text)
                assert.equal(500, result.status, text)
                assert.is_nil(result.backend, text)
                assert.equal("main", send_request(text, { optional = true }).backend, text)
            end
            -- The request is for /a/b, so `except` exempts it from the failing plugin.
            assert.equal("main", send_request("error('x')", { except = { { path = "/a" } } }).backend)
            assert.is_nil(send_request(nil).backend)
        end)

        it("cannot read a request object that they saved from an earlier request", function()
            -- The first request saves its object in the configuration. The second request reads that object, which must fail.
            local source = "if config.kept then r:set_header('X-A', config.kept.path) end "
                .. "config.kept = r"
            assert.equal(500, send_request(source, nil, { requests = 2 }).status)

            -- The same must hold if the first request is still waiting, for example for an HTTP call. A request object works only while
            -- state.hook names a running hook. So budget.wait(state, f) must set that field to false while f runs.
            local state = { hook = "access" }
            local hook_while_waiting
            budget.run(LOOP_FREE, budget.wait, state, function() hook_while_waiting = state.hook end)
            assert.is_false(hook_while_waiting)
            assert.equal("access", state.hook)
        end)

        it("get one result from a method that succeeds", function()
            -- If r:body() returned a second result, even nil, table.insert would get three arguments and take the body for a position.
            local result = send_request("local t = {} table.insert(t, r:body()) r:set_header('X-A', #t)")
            assert.equal("1", result.sent["x-a"])
            -- A method that fails returns nil and an error. json.decode must accept both as arguments, as in json.decode(r:body()).
            assert.is_nil(failure_of("assert(json.decode(nil, 'an error') == nil)"))
        end)

        it("read a cookie by its whole name, in linear time", function()
            local function value_in(header)
                local options = { var = { http_cookie = header } }
                return send_request("r:set_header('X-A', r:cookie('id'))", nil, options).sent["x-a"]
            end
            -- Neither "ID" nor "no id" is the name. The first real match wins, without the space after its value.
            assert.equal("2=", value_in("ID=0;no id=1; id=2= ; id=3"))
            assert.is_nil(value_in("id; =id"))
            assert.equal("1", value_in(("a"):rep(2 ^ 20) .. "; id=1")) -- a quadratic parser would take hours
        end)

        it("leave room for the r:send of other namespaces", function()
            run_filter({})
            -- r:send makes an HTTP call in a timer. These timers never run, so each accepted call keeps its slot.
            local function never_deliver() return true end
            local send = calls.new({ later = never_deliver }).send
            local function stub() return {} end
            local r = { refresh = stub, get = stub, upstream = stub, permit = stub }
            local function sends_accepted(policy)
                local use = { endpoints = { url = { to = {}, host = "h", target = "/" } } }
                local n = 0
                while send({ r = r, settings = use, entry = { policy = policy } }, "url") do
                    n = n + 1
                end
                return n
            end
            -- There are 64 slots, and each namespace gets half of the free ones. a/p and a/q are in the same namespace.
            assert.same({ 32, 0, 16, 8 },
                { sends_accepted("a/p"), sends_accepted("a/q"), sends_accepted("b/p"), sends_accepted("c/p") })
        end)

        it("call only paths below their URL, and cannot inject line breaks", function()
            local alphabet = { "\r", "\n", "\0", " ", "#", "a", ":", "%" }
            for _ = 1, 200 do
                local bytes = {}
                for i = 1, 6 do
                    local character = alphabet[math.random(#alphabet)]
                    bytes[i] = ("\\%03d"):format(character:byte()) -- as an escape in Lua source
                end
                local result = send_request(([[local s = "%s" r:call("url", { method = "GET" .. s,
                    path = "/" .. s, query = s, headers = { A = s } })]]):format(
                    table.concat(bytes)))
                local head = table.concat(result.calls[1].head)
                -- The random bytes must add no space to the request line, and no line to the headers.
                assert.matches("^GET%S+ /base/%S+%?k=1&%S+ HTTP/1.1\r\nHost: h\r\na: [^\r\n]+\r\n$",
                    head)
            end
        end)
    end)
end)

describe("lossless JSON of plugins", function()
    it("writes a document as it was read", function()
        for _, text in ipairs({
            '{"z":[],"a":{},"m":[[],{},null,false]}', '"a/b\\n\\"\\\\\\u0001é"', "[-0,0.1,-12]",
            "[9007199254740993,18446744073709551615,1767225600123456,0.30000000000000004]",
            '{"price":1.50,"whole":1.0,"e":1E5,"huge":1e999,"pi":3.14159265358979323846}', "false",
        }) do
            assert.equal(text, lossless.encode(lossless.decode(text)))
        end
        assert.equal('{"a":["é😀"]}',
            lossless.encode(lossless.decode(' {\n"a" : [ "\\u00e9\\ud83d\\ude00" ] } ')))
    end)

    it("keeps the order of keys, and adds new ones behind them", function()
        -- The key "z" occurs twice. It keeps its first position, and gets its last value.
        local document = lossless.decode('{"z":1.50,"gone":1,"a":1.50,"z":2.50,"list":[1]}')
        assert.equal(2.5, document.z)
        document.gone = nil
        document.a = 2
        document.c = lossless.array()
        document.b = {}
        table.remove(document.list)
        assert.equal('{"z":2.50,"a":2,"list":[],"b":{},"c":[]}', lossless.encode(document))
    end)

    it("lets a plugin read, compare and make long integers", function()
        local id = lossless.decode("[9007199254740993]")[1]
        assert.equal("9007199254740993", tostring(id))
        assert.is_true(id == lossless.number("9007199254740993"))
        assert.is_false(id == lossless.number("9007199254740992"))
        assert.equal('{"id":9007199254740993}', lossless.encode({ id = id }))
        assert.is_nil((lossless.number("1,2")))
    end)

    it("returns an error for what is not JSON", function()
        for _, text in ipairs({
            "", "[1,]", "[1 2]", '{"a"}', '{"a":1,}', "{1:2}", '"a', '"\\', '"\\x"', "01", "1.",
            "+1", "0x10", "NaN", "1e", "[]]", "tru", ("["):rep(2000) .. ("]"):rep(2000),
        }) do
            local value, err = lossless.decode(text)
            assert.is_nil(value, text)
            assert.matches("^expected ", err)
        end
        local cycle = {}
        cycle.a, cycle.b = cycle, cycle
        -- JSON cannot express these values: a cycle, a mix of list and map, a list with a gap, NaN and a function.
        for _, value in ipairs({ cycle, { 1, a = 2 }, { [2] = 1 }, { 0 / 0 }, { type } }) do
            assert.is_nil((lossless.encode(value)))
        end
    end)
end)

describe("the splitters of plugins", function()
    local function split(new_splitter, text, size)
        local items = {}
        local splitter = new_splitter(function(item, name)
            items[#items + 1] = name and { name, item } or item
        end, library.decode_json)
        for at = 1, #text, size do
            local err = splitter.feed(text:sub(at, at + size - 1))
            if err then
                return err
            end
        end
        return splitter.finish() or items
    end

    it("find the same items wherever the pieces end", function()
        -- The items are the elements of a top-level array. For an object, they are the elements of each member that is an array, together
        -- with the member's name: {"b": [3, 4]} gives { "b", 3 } and { "b", 4 }.
        for text, items in pairs({
            [' [1, "a,]\\"\\\\", {"b": [2, 3]}, [4]] '] = { 1, 'a,]"\\', { b = { 2, 3 } }, { 4 } },
            ['{"x":null,"y":{"z":[0,0]},"a:[" : [1,2],"e":[],"b":[3,4],"n":5}'] = {
                { "a:[", 1 }, { "a:[", 2 }, { "b", 3 }, { "b", 4 },
            },
            ["null"] = {}, ["[]"] = {}, ["{}"] = {},
        }) do
            for size = 1, #text do
                assert.same(items, split(splitters.json_items, text, size), text)
            end
        end
        for size = 1, 9 do
            assert.same({ "a b", "", "c" }, split(splitters.lines, "a b\r\n\nc", size))
        end
    end)

    it("report a document that is invalid, incomplete or has a huge item", function()
        for _, text in ipairs({ "", "<p>[1]", "[1, 2", '{"a": [1]', "[x]", "[][]", "]", "[]x" }) do
            assert.matches("not a complete JSON", split(splitters.json_items, text, 3), text)
        end
        local huge = '["' .. ("x"):rep(300000)
        assert.matches("larger than", split(splitters.json_items, huge, 16384))
        assert.matches("larger than", split(splitters.lines, huge, 16384))
    end)
end)

describe("networks of plugins", function()
    it("contain the addresses of their prefix and family", function()
        for _, case in ipairs({
            { network = "192.0.2.77/25", address = "192.0.2.127", matches = true },
            { network = "192.0.2.0/25", address = "192.0.2.128", matches = false },
            { network = "192.0.2.1", address = "::ffff:192.0.2.1", matches = true },
            { network = "::ffff:10.0.0.0/104", address = "10.9.9.9", matches = true },
            { network = "2001:db8::/33", address = "2001:DB8:7fff::", matches = true },
            { network = "2001:db8::/33", address = "2001:db8:8000::", matches = false },
            { network = "0.0.0.0/0", address = "1.2.3.4", matches = true },
            { network = "0.0.0.0/0", address = "::1", matches = false },
            { network = "::/0", address = "1.2.3.4", matches = false },
            { network = { "10.0.0.0/8", "::1" }, address = "::1", matches = true },
            { network = {}, address = "::1", matches = false },
            { network = "0.0.0.0/0", address = "1.2.3", matches = false },
            { network = "0.0.0.0/0", address = "1.2.3.4\0", matches = false },
            { network = "0.0.0.0/0", address = nil, matches = false },
        }) do
            assert.equal(case.matches, networks.contains(case.network, case.address), case.address)
        end
        for _, text in ipairs({ "", "/8", "10.0.0.0/", "10.0.0.0/33", "10.0.0.0/8/8", "a.test" }) do
            assert.is_nil((networks.parse_network(text)), text)
        end
    end)
end)

describe("shared values of plugins", function()
    local now, all_stores

    local function open_shared(policy)
        local pdk = {
            sign = function(text) return crypto.digest("sha256", text) end,
            store = function(kind, owner) return all_stores:open(kind, owner) end,
        }
        return shared.new(pdk, { policy = policy or "a/p", title = policy or "a/p" })
    end

    local function find_ban(reader, address)
        return reader:match_network("bans", networks.parse_address(address))
    end

    before_each(function()
        now = 0
        all_stores = stores.new({ now = function() return now end, kinds = {
            { name = "plugins", capacity = 1000, when_full = "evict" }, -- for numbers, booleans and short texts
            { name = "texts", capacity = 400, when_full = "refuse" }, -- for long texts
        } })
    end)

    it("reach the other workers of the same policy, until they expire", function()
        for _, value in ipairs({ false, 7, "short", ("long"):rep(99), "short again" }) do
            assert.is_true(open_shared():set("key", value, 10))
            assert.equal(value, open_shared():get("key"))
        end
        assert.is_nil(open_shared("a/other"):get("key"))
        now = 10
        assert.is_nil(open_shared():get("key"))
    end)

    it("count long texts against their own small capacity", function()
        local writer = open_shared()
        local stored = 0
        local text = ("x"):rep(21) -- up to 20 bytes count as short
        -- Each key first gets a number, so the text must also move it to the other store.
        while writer:set("key" .. stored, 1, 10) and writer:set("key" .. stored, text, 10) do
            stored = stored + 1
        end
        assert.equal(320, stored) -- one namespace may use 80% of the capacity of 400
        assert.is_true(open_shared("b/p"):set("key", text, 10))
    end)

    it("match the smallest network, also one of a length that is new to the reader", function()
        local writer, reader = open_shared(), open_shared()
        assert.is_nil(find_ban(reader, "10.1.2.3"))
        for _, network in ipairs({ "0.0.0.0/0", "10.0.0.0/9", "10.1.2.99/24", "10.1.2.3" }) do
            assert.is_true(writer:set_network("bans", network, network, 10))
            assert.equal(network, find_ban(reader, "10.1.2.3"))
        end
        assert.equal("10.0.0.0/9", find_ban(reader, "10.127.0.0"))
        assert.is_nil(find_ban(reader, "::1"))
        assert.is_nil(reader:match_network("other", networks.parse_address("10.1.2.3")))
        writer:set_network("bans", "10.1.2.3/32", nil)
        assert.equal("10.1.2.99/24", find_ban(reader, "10.1.2.3"))
        assert.equal("10.1.2.99/24", reader:get_network("bans", "10.1.2.0/24"))
        assert.is_nil(reader:get_network("bans", "10.1.2.3"))
        now = 10
        assert.is_nil(find_ban(reader, "10.1.2.3"))
    end)

    it("keep a long ban during a flood of short ones", function()
        -- The store has room for only 1,000 entries, so the 3,000 short bans force it to evict some.
        local writer = open_shared()
        writer:set_network("bans", "2001:db8::/32", "long", 3600)
        for i = 1, 3000 do
            writer:set_network("bans", ("::%x"):format(i), "short", 10)
        end
        assert.equal("long", find_ban(open_shared(), "2001:db8::1"))
    end)
end)

-- A task runs again after 60 s by default, and after 10 s if it has failed. While a task runs, its worker keeps renewing a lease of 10 s in
-- shared memory, so that no other worker starts the same task.
describe("tasks of plugins", function()
    local now, worker_id, exiting
    local store
    local objects
    local running_tasks
    local runs, logged
    local reported

    local function new_worker()
        local pdk = {
            now = function() return now end,
            background = function() return {} end,
            report_tasks = function(failures) reported = failures end,
            -- Like the real PDK, decode an object and build it once for each version of its JSON.
            setting = function(build)
                local built = {}
                return { get = function(_, name)
                    local json = objects[name]
                    built[json] = built[json] or build(cjson.decode(json), name)
                    return built[json]
                end }
            end,
        }
        pdk.later = _G.ngx.timer.at
        return tasks.new(pdk, {
            prepare = function(entry) entry.title, entry.store = entry.policy, store end,
            load = function(entry)
                entry.loaded_code = assert(load_plugin("return { task = function(t, config) "
                    .. "table.insert(config.runs, 1) " .. entry.code .. " end }", { "task" }))
                entry.settings = { config = { runs = runs } }
                return entry.settings
            end,
        })
    end

    local function set_tasks(...)
        local names = {}
        for i, task in ipairs({ ... }) do
            -- A task's JSON also serves as its name, so that a changed task has a new name.
            names[i] = cjson.encode(task)
            objects[names[i]] = names[i]
        end
        objects["plugin-tasks"] = cjson.encode({ names = names })
    end

    local function finish_timers()
        while running_tasks[1] do
            table.remove(running_tasks, 1)()
        end
    end

    local function advance(seconds, tick)
        for _ = 1, seconds do
            tick()
            now = now + 1
        end
    end

    local function advance_and_run_tasks(seconds, tick)
        for _ = 1, seconds do
            advance(1, tick)
            finish_timers()
        end
    end

    before_each(function()
        running_tasks, objects, runs, logged = {}, {}, {}, {}
        now = 0
        worker_id = 0
        exiting = false
        store = stores.new({ now = function() return now end }):open("plugins", "a")
        _G.ngx = {
            worker = {
                id = function() return worker_id end, exiting = function() return exiting end,
            },
            log = function(_, ...) logged[#logged + 1] = table.concat({ ... }) end,
            timer = { at = function(_, f, entry)
                running_tasks[#running_tasks + 1] = function() f(false, entry) end
                return true
            end },
        }
    end)

    it("run in one worker, as often as they ask, also across a reload", function()
        set_tasks({ policy = "a/p", code = "return 20" }) -- a task returns the seconds until its next run
        worker_id = 1 -- only worker 0 runs tasks
        advance_and_run_tasks(5, new_worker())
        assert.equal(0, #runs)
        worker_id = 0
        -- Each new worker stands for a reload. The task runs once at the start, and must not run again until 20 s have passed.
        advance_and_run_tasks(10, new_worker())
        advance_and_run_tasks(10, new_worker())
        assert.equal(1, #runs)
        advance_and_run_tasks(2, new_worker())
        assert.equal(2, #runs)
    end)

    it("are retried after an error", function()
        -- An interval of 0 is out of range, and the error names the maximum.
        for text, why in pairs({
            ["error('down')"] = "down", ["while true do end"] = "too long", ["return 0"] = "86400",
        }) do
            runs = {}
            set_tasks({ policy = "a/p", code = text })
            advance_and_run_tasks(12, new_worker())
            assert.equal(2, #runs) -- the first run, and the retry after 10 s
            assert.matches("^a/p has failed: task: .*" .. why, logged[#logged])
        end
    end)

    it("are reported as failing until they succeed or are removed", function()
        local tick = new_worker()
        -- Only the second run succeeds. It comes 10 s after the first, and the third follows 5 s later. So the three checks below, at 2 s,
        -- 14 s and 20 s, see the results of these three runs.
        set_tasks({ policy = "a/p", code = "if #config.runs ~= 2 then error('down') end return 5" })
        advance_and_run_tasks(2, tick)
        assert.matches("down", reported["a/p"])
        advance_and_run_tasks(12, tick)
        assert.is_nil(reported)
        advance_and_run_tasks(6, tick)
        assert.matches("down", reported["a/p"])
        set_tasks()
        advance(1, tick)
        assert.is_nil(reported)
    end)

    it("never overlap, but a new version starts as soon as the old one has ended", function()
        local tick = new_worker()
        set_tasks({ policy = "a/p", code = "" })
        advance(100, tick) -- starts the task, and leaves it running for longer than its interval of 60 s
        set_tasks({ policy = "a/p", code = "return 5" })
        advance(5, tick)
        assert.equal(1, #running_tasks) -- the old version is still running
        finish_timers()
        advance(1, tick)
        assert.equal(1, #running_tasks) -- this is the new version
    end)

    it("go on after their worker has died or retired", function()
        set_tasks({ policy = "a/p", code = "" })
        advance(30, new_worker())
        running_tasks = {} -- the worker dies while its task runs
        local successor = new_worker()
        advance(5, successor)
        assert.equal(0, #running_tasks) -- the dead worker's lease has not expired yet
        advance(5, successor)
        assert.equal(1, #running_tasks) -- the lease has expired, and the successor has started the task
        -- A worker that exits properly lets its successor start at once.
        exiting = true
        finish_timers()
        exiting = false
        advance(1, new_worker())
        assert.equal(1, #running_tasks)
    end)

    it("leave room for other namespaces", function()
        local list = { { policy = "b/p", code = "" } }
        for i = 1, 40 do
            table.insert(list, 1, { policy = "a/p" .. i, code = "" })
        end
        set_tasks(unpack(list))
        advance(1, new_worker())
        assert.equal(16 + 1, #running_tasks) -- namespace a gets half of the 32 slots, and b's task runs too
    end)
end)
