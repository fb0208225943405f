local apply = require "headgate.control.apply"
local checksum = require "headgate.control.checksum"
local fixture = require "spec.support.fixture"

local record = fixture.record
local A, B = ("a"):rep(32), ("b"):rep(32)
-- gateway/luastate/dict_test.go has the same dict and sum.
local SUM = 797527392
local FIRST = record("B", A, "1") .. record("P", "host/a", A) .. record("P", "host/b", A)
    .. record("R", "", "1")

describe("the checksum", function()
    local dict, meta

    local function push(records)
        local step = apply.new({ dict = dict, meta = meta, crc32 = fixture.crc32 })
        if not step:all(records) then
            step:undo()
        end
        return checksum.read(dict, meta)
    end

    before_each(function()
        dict, meta = fixture.dict(), fixture.dict()
        checksum.write(dict, meta, 0)
        assert.equal(SUM, push(FIRST))
    end)

    it("depends only on what the dict holds", function()
        assert.not_equal(SUM, push(record("B", B, "2") .. record("P", "host/a", B)
            .. record("P", "host/c", B) .. record("R", "", "2") .. record("D", "host/b", "")
            .. record("X", A, "")))
        assert.equal(SUM, push(record("B", B, "2") .. FIRST .. record("D", "host/c", "")
            .. record("D", "host/none", "") .. record("X", B, "") .. record("X", B, "")))
    end)

    it("follows a push that breaks off", function()
        assert.equal(SUM, push(record("B", B, "2") .. "?"))
        local sum = push(record("B", B, "2") .. record("P", "host/a", B) .. "?")
        assert.is_number(sum)
        assert.not_equal(SUM, sum)
    end)

    it("stays unknown once an older release has pushed", function()
        meta:safe_set("revision", 2)
        assert.is_nil(checksum.read(dict, meta))
        assert.is_nil(push(record("R", "", "3")))
    end)

    it("is unknown after a worker has died in a push", function()
        dict.safe_add = error
        assert.has_error(function() push(record("B", B, "2")) end)
        assert.is_nil(checksum.read(dict, meta))
    end)
end)
