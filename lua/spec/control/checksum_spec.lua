-- Tests the checksum of nginx's stored configuration, which each update ("push") adjusts.
local apply = require "headgate.control.apply"
local checksum = require "headgate.control.checksum"
local fixture = require "spec.support.fixture"

local record = fixture.record
local HASH_A, HASH_B = ("a"):rep(32), ("b"):rep(32)
-- gateway/luastate/dict_test.go expects the same value from the Go implementation.
local FIRST_CHECKSUM = 797527392
local FIRST_PUSH = record("B", HASH_A, "1") .. record("P", "host/a", HASH_A) .. record("P", "host/b", HASH_A)
    .. record("R", "", "1")

describe("the checksum", function()
    local dict, meta

    local function push(records)
        local applier = apply.new({ dict = dict, meta = meta, crc32 = fixture.crc32 })
        if not applier:apply_records(records) then
            applier:undo()
        end
        return checksum.read(dict, meta)
    end

    before_each(function()
        dict, meta = fixture.dict(), fixture.dict()
        checksum.write(dict, meta, 0)
        assert.equal(FIRST_CHECKSUM, push(FIRST_PUSH))
    end)

    it("depends only on what the dict holds", function()
        assert.not_equal(FIRST_CHECKSUM, push(record("B", HASH_B, "2") .. record("P", "host/a", HASH_B)
            .. record("P", "host/c", HASH_B) .. record("R", "", "2") .. record("D", "host/b", "")
            .. record("X", HASH_A, "")))
        -- Restore the original content in a different way, including deletes of keys that do not exist.
        assert.equal(FIRST_CHECKSUM, push(record("B", HASH_B, "2") .. FIRST_PUSH .. record("D", "host/c", "")
            .. record("D", "host/none", "") .. record("X", HASH_B, "") .. record("X", HASH_B, "")))
    end)

    it("stays up to date when a push fails halfway", function()
        -- "?" is a malformed record. This push has only stored a body when it fails, so it is rolled back.
        assert.equal(FIRST_CHECKSUM, push(record("B", HASH_B, "2") .. "?"))
        -- This push has already set a pointer when it fails, so its changes stay.
        local sum = push(record("B", HASH_B, "2") .. record("P", "host/a", HASH_B) .. "?")
        assert.is_number(sum)
        assert.not_equal(FIRST_CHECKSUM, sum)
    end)

    it("stays unknown once the revision has changed without it", function()
        meta:safe_set("revision", 2)
        assert.is_nil(checksum.read(dict, meta))
        assert.is_nil(push(record("R", "", "3")))
    end)

    it("is unknown after a worker has died in a push", function()
        dict.safe_add = error -- aborts the push when it stores a body
        assert.has_error(function() push(record("B", HASH_B, "2")) end)
        assert.is_nil(checksum.read(dict, meta))
    end)
end)
