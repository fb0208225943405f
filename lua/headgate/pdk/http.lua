--- Builds the requests that a filter sends with pdk.call.
local client = require "headgate.upstream.client"

return {
    line = client.line, passed_on = client.passed_on, NOT_PASSED = client.NOT_PASSED,
    request = require("headgate.upstream.calls").request,
    DESCRIBING = require("headgate.http.forwarded_host").DESCRIBING,
}
