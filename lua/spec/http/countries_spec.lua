local ffi = require "ffi"

local countries = require "headgate.http.countries"

describe("countries", function()
    local path, time

    local function numbers(...)
        return ffi.string(ffi.new("uint32_t[?]", select("#", ...), ...), 4 * select("#", ...))
    end

    --- 192.0.2.0/24 and 2001:db8::100/120 are in the country.
    local function table_of(country)
        return "HGC1" .. numbers(3, 3) .. country:rep(10) .. numbers(0, 0xc0000200, 0xc0000300)
            .. numbers(0, 0, 0, 0, 0x20010db8, 0, 0, 0x100, 0x20010db8, 0, 0, 0x200)
            .. ("\0\0" .. country .. "\0\0"):rep(2)
    end

    local function replace(content)
        local file = assert(io.open(path .. ".new", "wb"))
        file:write(content)
        file:close()
        assert(os.rename(path .. ".new", path))
    end

    local function finder() return countries.finder(path, function() return time end) end

    before_each(function() path, time = os.tmpname(), 0 end)
    after_each(function() os.remove(path) end)

    it("finds both ends of a range, in both families", function()
        replace(table_of("DE"))
        local find, v6 = finder(), "\32\1\13\184" .. ("\0"):rep(10)
        for address, want in pairs({
            ["\0\0\0\0"] = false, ["\192\0\1\255"] = false, ["\192\0\2\0"] = "DE",
            ["\192\0\2\255"] = "DE", ["\192\0\3\0"] = false, ["\255\255\255\255"] = false,
            [("\0"):rep(10) .. "\255\255\192\0\2\1"] = "DE", ["unix:"] = false,
            [v6 .. "\0\255"] = false, [v6 .. "\1\0"] = "DE", [v6 .. "\1\255"] = "DE",
            [v6 .. "\2\0"] = false, [("\255"):rep(16)] = false,
        }) do
            assert.equal(want, find(address))
        end
    end)

    it("has no answer without a whole table, and follows a replaced one", function()
        local find, client = finder(), "\192\0\2\1"
        assert.is_nil(find(client))
        replace(table_of("DE"):sub(1, -2))
        assert.is_nil(find(client))
        replace(table_of("DE"))
        assert.equal("DE", find(client))
        replace(table_of("AT"))
        time = 1
        assert.equal("AT", find(client))
        replace("damaged")
        time = 2
        assert.equal("AT", find(client))
    end)
end)
