local run_filter = require "spec.support.filter"

describe("errorpages", function()
    local function send_request(options)
        return run_filter({ error_pages = { upstream = "pages", statuses = "504", standby = true } }, options)
    end

    it("stands in for a backend without endpoints", function()
        local result = send_request({ objects = { pages = { count = 1 } } })
        assert.same({ "pages", 503 }, { result.backend, result.sent["x-code"] })
    end)

    it("treats a 502 as 504 if the request timed out and was not retried", function()
        -- In $headgate_peer, the balancer records a timeout ("t") and then a retry that it refused ("-").
        local result = send_request({ error = 502, var = { headgate_peer = "t-" } })
        assert.same({ "pages", 504 }, { result.backend, result.sent["x-code"] })
        assert.equal(502, send_request({ error = 502 }).status) -- without a timeout, it stays a 502, for which the route has no page
    end)
end)

describe("the pages of a policy", function()
    local texts = {
        ["404.html"] = "no ${status} ${request_id} ${other}", ["5xx.html"] = "html",
        ["503.html"] = "later", ["5xx.json"] = "json",
    }

    local function fail_with(status, variables, filters)
        filters = filters or {}
        filters.pages = { policy = "a/b", pages = "texts", statuses = "404,500,503" }
        return run_filter(filters, { error = status, var = variables, objects = { texts = texts } })
    end

    it("are chosen by Accept first, and then by exact status before 5xx", function()
        local accepts_json = { http_accept = "application/json" }
        local accepts_html_and_json = { http_accept = "text/html, application/json" }
        assert.equal("later", fail_with(503).body)
        assert.equal("html", fail_with(500).body)
        assert.equal("html", fail_with(500, accepts_html_and_json).body)
        assert.equal("json", fail_with(503, accepts_json).body) -- 5xx.json wins over 503.html
        -- 404 has no JSON page, so the client gets the HTML page. The unknown placeholder stays unchanged.
        assert.equal("no 404 1 ${other}", fail_with(404, accepts_json).body)
        assert.is_nil(fail_with(403).body) -- 403 is not among the policy's statuses
    end)

    it("keep Retry-After, and leave out a request ID that could be markup", function()
        assert.equal("7", fail_with(503, { upstream_http_retry_after = "7" }).header["Retry-After"])
        assert.equal("no 404  ${other}", fail_with(404, { headgate_request_id = '<b>"' }).body)
    end)

    it("have a lower priority than the Service of custom-http-errors", function()
        local function filters() return { error_pages = { upstream = "own", statuses = "404" } } end
        assert.equal("own", fail_with(404, nil, filters()).backend)
        assert.equal("html", fail_with(500, nil, filters()).body)
    end)
end)
