local echo = require "headgate.control.echo"
local fixture = require "spec.support.fixture"

local ACCEPTED = "HTTP/1.1 101 Echo\r\n\r\n"

--- Ask "a", "b" and "c", and return what was answered. change(proxy, meta) runs before "b".
local function answers(proxy, change)
    local meta, sent, questions = fixture.dict(), {}, { "a", "b", "c" }
    meta:safe_set("revision", proxy.revision)
    local socket = {
        settimeout = function() end,
        send = function(_, text)
            sent[#sent + 1] = text
            return #text
        end,
        receive = function()
            if change and questions[1] == "b" then
                change(proxy, meta)
            end
            return table.remove(questions, 1)
        end,
    }
    echo.new({
        ngx = { req = { socket = function() return socket end }, exit = function() end },
        meta = meta, config = { listeners = proxy.listeners or 2 },
        retired = function() return proxy.retired end,
        exposition = { connections = function() return { dropped = proxy.dropped or 3 } end },
    })()
    return table.concat(sent)
end

describe("an echo", function()
    it("answers until the client stops asking", function()
        assert.equal(ACCEPTED .. "abc", answers({ revision = 1 }))
    end)

    it("does not begin without a revision or a listener", function()
        assert.equal("", answers({}))
        assert.equal("", answers({ revision = 0 }))
        assert.equal("", answers({ revision = 1, listeners = 0 }))
    end)

    it("ends when the worker is retired", function()
        assert.equal(ACCEPTED .. "a", answers({ revision = 1 }, function(p) p.retired = true end))
    end)

    it("ends when the state is lost", function()
        local function reset(_, meta) meta:safe_set("revision", 0) end
        assert.equal(ACCEPTED .. "a", answers({ revision = 1 }, reset))
    end)

    it("goes on when nginx has dropped a connection, because a full proxy is alive", function()
        assert.equal(answers({ revision = 1 }, function() end),
            answers({ revision = 1 }, function(p) p.dropped = 4 end))
    end)
end)
