local run = require "spec.support.filter"

describe("errorpages", function()
    local function ask(o)
        return run({ error_pages = { upstream = "pages", statuses = "504", standby = true } }, o)
    end

    it("stands in for a backend without endpoints", function()
        local seen = ask({ objects = { pages = { count = 1 } } })
        assert.same({ "pages", 503 }, { seen.backend, seen.sent["x-code"] })
    end)

    it("takes a refused retry after a timeout for 504", function()
        local seen = ask({ error = 502, var = { headgate_peer = "t-" } })
        assert.same({ "pages", 504 }, { seen.backend, seen.sent["x-code"] })
        assert.equal(502, ask({ error = 502 }).status)
    end)
end)

describe("the pages of a policy", function()
    local texts = {
        ["404.html"] = "no ${status} ${request_id} ${other}", ["5xx.html"] = "html",
        ["503.html"] = "later", ["5xx.json"] = "json",
    }

    local function ask(status, var, steps)
        steps = steps or {}
        steps.pages = { policy = "a/b", pages = "texts", statuses = "404,500,503" }
        return run(steps, { error = status, var = var, objects = { texts = texts } })
    end

    it("choose the format by Accept, and then the status before its class", function()
        local json, browser = { http_accept = "application/json" }, "text/html, application/json"
        assert.same({ "later", "html", "html", "json", "no 404 1 ${other}" }, {
            ask(503).body, ask(500).body, ask(500, { http_accept = browser }).body,
            ask(503, json).body, ask(404, json).body,
        })
        assert.is_nil(ask(403).body)
    end)

    it("keep Retry-After, and leave out a request ID that could be markup", function()
        assert.equal("7", ask(503, { upstream_http_retry_after = "7" }).header["Retry-After"])
        assert.equal("no 404  ${other}", ask(404, { headgate_request_id = '<b>"' }).body)
    end)

    it("come after the Service of custom-http-errors", function()
        local function steps() return { error_pages = { upstream = "own", statuses = "404" } } end
        assert.equal("own", ask(404, nil, steps()).backend)
        assert.equal("html", ask(500, nil, steps()).body)
    end)
end)
