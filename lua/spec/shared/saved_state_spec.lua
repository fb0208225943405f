local ffi = require "ffi"
require "spec.support.openssl"

local expired_files = require "headgate.shared.expired_files"
local logout = require "headgate.filter.authenticate.oidc.logout"
local quota_files = require "headgate.shared.quota_files"
local saved_logouts = require "headgate.shared.saved_logouts"
local support = require "spec.support.stores"

describe("state on disk", function()
    local DAY = 86400
    local folder, time

    local function now() return time end
    local function noop() end

    local function digest(text)
        local n = tonumber(text:match("%d+"))
        return ffi.string(ffi.new("uint32_t[4]", n, 7, n), 16)
    end

    before_each(function()
        folder, time = os.tmpname(), 1800000000
        os.remove(folder)
    end)
    after_each(function() os.execute("rm -rf " .. folder) end)

    describe("logouts", function()
        -- Each nginx has empty shared memory. The files have room for 32 logouts.
        local function new_nginx(capacity)
            local entries, index = support.dict(now), support.dict(now)
            local stores = support.new({
                now = now, entries = entries, index = index,
                kinds = { { name = "logouts", capacity = capacity or 1000, when_full = "reset" } },
            })
            local saved = saved_logouts.new({
                files = quota_files.new(folder, { 1 }), entries = entries, index = index, is_logout = logout.is_revocation_key,
                md5 = digest, wall_clock = now, yield = noop, log = noop,
            })
            local nginx = { catch_up = saved.catch_up, memory = stores:open("logouts", "shop") }
            function nginx.log_out(id)
                saved.extend(nginx.memory):set("oidc ended " .. id, true, 90 * DAY)
            end
            function nginx.refuses(id, began, namespace)
                local conf = { logouts = saved.extend(stores:open("logouts", namespace or "shop")) }
                return logout.new({}).is_logged_out(conf, { id = id, began = began or time })
            end
            return nginx
        end

        it("last for the longest session, also if the clock is set back", function()
            new_nginx().log_out(1)
            time = time - 365 * DAY
            new_nginx().log_out(2)
            time = time + (365 + 89) * DAY
            assert.same({ true, false }, { new_nginx().refuses(1), new_nginx().refuses(3) })
        end)

        for what, capacity in pairs({ file = 1000, store = 10 }) do
            it("end the older sessions of only one namespace if the " .. what .. " is full", function()
                local old, began = new_nginx(capacity), time
                for id = 1, what == "file" and 33 or 15 do
                    old.log_out(id)
                end
                time = time + 1
                old.log_out(50)
                local new = new_nginx()
                assert.same({ true, true, true }, { new.refuses(1, began), new.refuses(99, began), new.refuses(50) })
                assert.same({ false, false }, { new.refuses(99), new.refuses(99, began, "blog") })
            end)
        end

        it("are saved later if the folder cannot be written", function()
            local old = new_nginx()
            old.catch_up()
            io.open(folder, "w"):close()
            old.log_out(1)
            assert.same({ true, false }, { old.refuses(1), old.refuses(2) })
            os.remove(folder)
            time = time + 61
            old.catch_up()
            assert.is_true(new_nginx().refuses(1))
        end)

        it("fail closed if their file cannot be read", function()
            os.execute("mkdir -p " .. folder .. "/shop.sessions")
            assert.is_true(new_nginx().refuses(1))
        end)
    end)

    describe("a quota file", function()
        local files, sweep, uptime

        local function count(client, ends)
            return (files:add({ file = "shop.addresses", ends = ends, requests = 9 }, digest(client), 1, time))
        end
        local function pass_minutes(minutes)
            for _ = 1, minutes do
                time, uptime = time + 60, uptime + 60
                sweep()
            end
        end

        before_each(function()
            files, uptime = quota_files.new(folder), 0
            sweep = expired_files.new(quota_files.new(folder), {
                dict = support.dict(now), now = function() return uptime end, wall_clock = now, yield = noop,
            })
        end)

        it("goes once its last period has ended", function()
            count("1", time + 60)
            count("2", time + 3600)
            pass_minutes(59)
            assert.same({ "shop.addresses" }, files:names())
            pass_minutes(6)
            assert.same({}, files:names())
        end)

        it("survives a clock that is briefly ahead", function()
            local ends = time + DAY
            count("1", ends)
            for _ = 1, 2 do
                time = time + 40 * DAY
                pass_minutes(4)
                time = time - 40 * DAY
                pass_minutes(1)
            end
            assert.equal(1, count("1", ends))
        end)

        it("is created again by a worker that had it open during its removal", function()
            count("1", time + 1)
            time = time + 1
            quota_files.new(folder):remove_if_expired("shop.addresses", time, function() return true end)
            assert.same({}, files:names())
            count("1", time + 60)
            files = quota_files.new(folder)
            assert.equal(1, count("1", time + 60))
        end)
    end)
end)
