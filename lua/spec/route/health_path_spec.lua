local health_path = require "headgate.route.health_path"

local function status_of(path, settings, answer)
    local function ignore() end
    local req = { clear_header = ignore, get_method = function() return "GET" end }
    local ngx = { var = {}, header = {}, req = req, send_headers = ignore, print = ignore, exit = ignore }
    local serve = health_path.new({
        ngx = ngx, settings = { get = function() return settings end }, meta = { get = function() return answer end },
    })
    return serve(path, 1) and ngx.status, ngx.var.headgate_reason
end

describe("the health path for DNS providers", function()
    it("follows the VIP process, and does not count its 503 as a fault", function()
        assert.same({ 200 }, { status_of("/.headgate/health", { healthPath = true }, nil) })
        assert.same({ 200 }, { status_of("/.headgate/health", { healthPath = true }, "stale") })
        assert.same({ 503, "fixed-response" }, { status_of("/.headgate/health", { healthPath = true }, "withdrawn") })
    end)

    it("leaves other paths, and hosts without publish.hosts, to the routes", function()
        assert.is_false(status_of("/.headgate/healt_", { healthPath = true }, "withdrawn"))
        assert.is_false(status_of("/.headgate/health", {}, "withdrawn"))
        assert.is_false(status_of("/.headgate/health", nil, "withdrawn"))
    end)
end)
