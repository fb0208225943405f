--- Re-exports the helpers with which a filter builds its own HTTP requests for pdk.call, for example to an authentication server.
return {
    head = require "headgate.upstream.call_head", -- builds the request line and headers
    wanted = require("headgate.upstream.answer_head").wanted, -- selects the response headers to keep
    request = require("headgate.upstream.calls").request, -- builds a call from a backend, method, target and headers
    direct = require("headgate.upstream.calls").add_routing_headers, -- adds the headers that tell nginx where to forward a call
    MAX_ANSWER = require("headgate.upstream.calls").MAX_ANSWER, -- the size limit for a response
    DESCRIBING = require("headgate.http.forwarded_host").DESCRIBING, -- headers that describe the client's original request
}
