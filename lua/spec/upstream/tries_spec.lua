local tries = require "headgate.upstream.policy.tries"

local function noop() end

--- Let the first try of a request fail without a response, on a route that allows one retry.
-- @tparam string method
-- @tparam number bytes_sent how much of the request the backend has received
-- @treturn string|number "retried", or the status that the client gets
local function outcome(method, bytes_sent)
    -- These are nginx's variables after the failed try.
    local variables = {
        headgate_peer = "", -- the load balancer's notes about the request; there are none
        request_method = method,
        upstream_bytes_sent = tostring(bytes_sent),
        upstream_header_time = "-", -- no response header has arrived
        upstream_status = "502",
    }
    local handler = tries.new({
        ngx = { var = {} },
        get = function(name) return variables[name] end,
        place = function() return 1 end, -- identifies the current request
        now = function() return 0 end,
        random = function() return 0 end,
    })
    local policy = {
        retries = 1,
        backoff = 0,
        -- The fake error page returns its status, which retry() passes on.
        request = { error_page = function(_, status) return status end },
    }
    -- `runtime` tracks the health of an upstream's endpoints. This fake ignores all reports.
    local upstream = { runtime = { failed = function() return "" end, count_event = noop } }
    -- Call the handler as nginx does: at the start of the request, before the first try, and after that try has ended with 502.
    handler.begin(policy)
    handler.balance(upstream)
    local status = handler.retry()
    if policy.retries == 0 then -- retry() counts this field down when it retries
        return "retried"
    end
    return status
end

describe("a request whose backend did not respond", function()
    it("is retried if its method is idempotent", function()
        for _, method in ipairs({ "GET", "HEAD", "PUT", "DELETE" }) do
            assert.equal("retried", outcome(method, 100), method)
        end
    end)

    for _, method in ipairs({ "POST", "PATCH", "LOCK" }) do
        it("is never sent twice with " .. method, function()
            assert.equal(502, outcome(method, 100))
        end)

        it("is retried with " .. method .. " if nothing was sent", function()
            assert.equal("retried", outcome(method, 0))
        end)
    end
end)
