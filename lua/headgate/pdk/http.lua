--- Re-exports the helpers with which a filter builds its own HTTP requests for pdk.call, for example to an authentication server.
-- The PDK (plugin development kit) is the API for filters, and a "call" is such a request, made while the client's request waits.
return {
    -- A module that writes the request line and headers step by step, from head.begin() to head.finish().
    head = require "headgate.upstream.call_head",
    -- wanted({ location = true }, ...) merges sets of lower-case names into the set of response headers that a call keeps.
    wanted = require("headgate.upstream.answer_head").wanted,
    -- request(backend, method, target, headers) builds a whole call in one step, as an alternative to `head`.
    request = require("headgate.upstream.calls").request,
    -- Some calls pass through an internal nginx server. direct(backend) adds the headers that tell this server where to forward the
    -- call. It adds them to the request that `head` is writing.
    direct = require("headgate.upstream.calls").add_routing_headers,
    -- The size limit for the body of a response, in bytes.
    MAX_RESPONSE_BYTES = require("headgate.upstream.calls").MAX_RESPONSE_BYTES,
    -- The lower-case names of headers with which proxies describe the original request. An authentication server would trust them, so a
    -- filter must never copy them from the client.
    DESCRIBING = require("headgate.http.forwarded_host").DESCRIBING,
}
