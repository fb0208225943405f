local ffi = require "ffi"
local variable = require "headgate.ffi.variable"

describe("variable", function()
    --- A reader over a fake of nginx that has values and, where it is asked by ngx.var, others.
    local function open(values, others)
        local asked = { direct = 0 }
        local kept = {}
        local opened = variable.open({
            var = setmetatable({}, { __index = function(_, name)
                asked[#asked + 1] = name
                return (others or values)[name]
            end }),
            get_request = function() end,
            nginx = {
                ngx_hash_key = function(_, length) return length end,
                memchr = function(data, wanted, n) return ffi.C.memchr(data, wanted, n) end,
                ngx_http_get_variable = function(_, name, hash)
                    assert.equal(hash, name.hash)
                    asked.direct = asked.direct + 1
                    local text = values[ffi.string(name.text, name.length)]
                    local value = ffi.new("headgate_value")
                    kept[#kept + 1] = value
                    if not text then
                        value.bits = 0x40000000 -- not_found
                        return value
                    end
                    value.bits = #text + 0x10000000 -- valid
                    value.data = ffi.cast("unsigned char *", text)
                    return value
                end,
                ngx_atoi = function(data, n)
                    return tonumber(ffi.string(data, n):match("^%d+$") or "-1")
                end,
                ngx_atofp = function(data, n)
                    local s = tonumber(ffi.string(data, n):match("^[%d.]+$") or "-1")
                    return s < 0 and -1 or math.floor(s * 1000 + 0.5)
                end,
            },
        })
        return opened, asked
    end

    it("appends values to a buffer, but not those that are absent or too long", function()
        local values = { host = "a.test", http_agent = "too long", http_empty = "", port = "80" }
        for _, direct in ipairs({ values, { host = "of another layout" } }) do
            local opened, out = open(direct, values), require("string.buffer").new()
            for _, name in ipairs({ "host", "http_none", "http_agent", "http_empty", "port" }) do
                opened.append(out:put("|"), name, 6)
            end
            assert.equal("|a.test||||80", out:get())
        end
    end)

    it("tells the length of a body, and whether only its end will tell", function()
        local function length(text, bits)
            local all = ffi.new("headgate_value[3]")
            all[2].bits, all[2].data = bits, ffi.cast("unsigned char *", text)
            return variable.open({
                var = { content_length = bits == #text and text or nil },
                get_request = function() end,
                nginx = {
                    ngx_hash_key = function() return 0 end,
                    ngx_http_get_variable = function() return all + 2 end,
                    ngx_http_get_flushed_variable = function(_, index) return all + index end,
                    ngx_atoi = function(data, n) return tonumber(ffi.string(data, n)) end,
                },
            }).body()
        end
        assert.equal(120, length("120", 3))
        assert.equal(0, length("", 0x40000000))
        assert.equal(-1, length("", 0x60000000))
    end)

    it("sets a value in its place, or by ngx.var where it gets no memory", function()
        local all, places = ffi.new("headgate_value[3]"), { request_uri = 1, pool = 2 }
        all[1].bits, all[2].bits = 0x40000000, 0x40000000 -- not_found
        local var, memory = {}, ffi.new("unsigned char[8]")
        local opened = variable.open({
            var = var, get_request = function() end,
            allocate = function(bytes) return bytes <= 8 and memory or nil end,
            nginx = {
                ngx_hash_key = function() return 0 end,
                ngx_http_get_variable = function(_, name)
                    return all + places[ffi.string(name.text, name.length)]
                end,
                ngx_http_get_flushed_variable = function(_, index) return all + index end,
            },
        })
        local text = require("string.buffer").new()
        for _, value in ipairs({ "07_http", "", text:put("8 bytes.") }) do
            opened.set("pool", value)
            assert.equal(tostring(value), opened.get("pool"))
        end
        assert.is_nil(var.pool)
        opened.set("pool", text:put("!"))
        assert.equal("8 bytes.!", var.pool)
    end)

    it("calls a path plain if nginx has not copied it, and it has no ; or backslash", function()
        local function plain(uri, target)
            local values = { uri = uri, request_uri = target or uri }
            local path, is_plain = open(values).path()
            assert.equal(uri, tostring(path))
            assert.equal(#uri < 128 and "string" or "cdata", type(path))
            return is_plain
        end
        assert.is_true(plain("/a/b"))
        assert.is_false(plain("/a/b", "/a//b"))
        assert.is_false(plain("/a;b"))
        assert.is_false(plain("/a\\b"))
        local long = ("/a"):rep(100)
        assert.is_true(plain(long))
        assert.is_false(plain(long .. ";") or plain(long .. "\\"))
    end)

    local VALUES = { host = "a.test", bytes_sent = "120", request_time = "0.012", empty = "" }

    local function check(read)
        for _ = 1, 3 do
            assert.equal("a.test", read.get("host"))
            assert.is_nil(read.get("none"))
            for _, how in ipairs({ "get", "whole", "seconds" }) do
                assert.equal(1, select("#", read[how]("none"))) -- tonumber() wants a value
            end
            assert.equal("", read.get("empty"))
            assert.equal(120, read.whole("bytes_sent"))
            assert.is_nil(read.whole("none"))
            assert.is_nil(read.whole("host"))
            assert.equal(0.012, read.seconds("request_time"))
            assert.is_nil(read.seconds("empty"))
            assert.is_true(read.filled("host"))
            assert.is_false(read.filled("empty"))
            assert.is_false(read.filled("none"))
        end
    end

    it("reads from nginx itself, and compares each name once", function()
        local read, asked = open(VALUES)
        check(read)
        table.sort(asked)
        assert.same({ "bytes_sent", "empty", "host", "none", "request_time" }, { unpack(asked) })
    end)

    it("remembers a bounded number of names", function()
        local read, asked = open(VALUES)
        read.get("host")
        for i = 1, 16384 do
            read.get("cookie_" .. i)
        end
        assert.equal("a.test", read.get("host"))
        assert.equal("host", asked[#asked])
    end)

    it("uses ngx.var where the values of nginx look otherwise", function()
        local read, asked = open({ host = "x" }, VALUES)
        check(read)
        assert.is_true(#asked > 30)
        assert.equal(3, asked.direct) -- the comparisons
    end)

    it("is not misled by what changes between two reads", function()
        local n = 0
        local counter = setmetatable({}, { __index = function(_, name)
            n = n + 1
            return name == "host" and "a.test" or n == 1 and "7" or "8"
        end })
        local read, asked = open(counter)
        assert.equal("8", read.get("connections_active"))
        assert.equal("a.test", read.get("host"))
        assert.equal("a.test", read.get("host"))
        assert.is_true(#asked < asked.direct)
    end)
end)
