local ffi = require "ffi"

describe("growing bodies", function()
    local MODULES = { "headgate.ffi.growing_bodies", "headgate.ffi.layout", "headgate.ffi.variable", "ffi" }
    local saved, variables, read_count, timers, cleanups, watch

    before_each(function()
        saved, variables, read_count, timers, cleanups = {}, { request_length = "100" }, 0, {}, setmetatable({}, { __mode = "v" })
        for _, name in ipairs(MODULES) do
            saved[name], package.loaded[name] = package.loaded[name], nil
        end
        local function add_cleanup()
            return setmetatable({}, { __newindex = function(_, field, value) cleanups[field] = value end })
        end
        local C = setmetatable({ ngx_http_cleanup_add = add_cleanup }, { __index = ffi.C })
        package.loaded.ffi = setmetatable({ C = C }, { __index = ffi })
        package.loaded["headgate.ffi.layout"] = { fits = { cleanup = true, variable = true } }
        package.loaded["headgate.ffi.variable"] = {
            get_from_request = function(_, name)
                read_count = read_count + 1
                return variables[name]
            end,
        }
        watch = require("headgate.ffi.growing_bodies").new({
            ngx = { sleep = coroutine.yield }, get_request = function() return "request" end,
            later = function(_, callback)
                timers[#timers + 1] = coroutine.create(callback)
                return true
            end,
        })
    end)

    after_each(function()
        for _, name in ipairs(MODULES) do
            package.loaded[name] = saved[name]
        end
    end)

    local function poll(times)
        for _ = 1, times do
            if coroutine.status(timers[#timers]) ~= "dead" then
                assert(coroutine.resume(timers[#timers]))
            end
        end
    end

    it("are polled only until they are complete, and keep the memory that nginx writes to", function()
        local reports = {}
        watch(function(bytes, is_complete)
            reports[#reports + 1] = { bytes, is_complete }
            return true
        end)
        variables.request_body_file = "/tmp/1"
        poll(3)
        variables.request_length, variables.upstream_addr = "200", "10.0.0.1:80"
        poll(1)
        local reads_of_upload = read_count
        poll(5)
        assert.equal(reads_of_upload, read_count)
        assert.same({ { 100, false }, { 200, true } }, reports)
        assert.equal("dead", coroutine.status(timers[1]))
        collectgarbage()
        assert.is_not_nil(cleanups.data)
    end)

    it("stop a small body's polling when its backend is contacted, and start again for the next body", function()
        variables.upstream_addr = "10.0.0.1:80"
        watch(error)
        poll(2)
        assert.equal("dead", coroutine.status(timers[1]))
        watch(error)
        assert.equal(2, #timers)
    end)
end)
