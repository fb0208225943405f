--- Builds the requests that a filter sends with pdk.call.
return {
    head = require "headgate.upstream.call_head",
    wanted = require("headgate.upstream.answer_head").wanted,
    request = require("headgate.upstream.calls").request,
    direct = require("headgate.upstream.calls").direct,
    MAX_ANSWER = require("headgate.upstream.calls").MAX_ANSWER,
    DESCRIBING = require("headgate.http.forwarded_host").DESCRIBING,
}
