--- Re-exports the router's string helpers, because filters may only require modules in pdk/.
local redirect = require "headgate.http.redirect"
local span = require "headgate.ffi.span"
local text = require "headgate.http.text"

return {
    encode = text.encode, -- percent-encodes the characters that match a pattern
    header_variable = text.header_variable,
    server_name = text.server_name, -- normalizes a TLS server name
    toggle_trailing_slash = text.toggle_trailing_slash,
    host_name = redirect.name, -- returns a Host header without its port, if it is safe for a redirect
    without_slash = redirect.without_slash, -- removes the trailing slash of a target without a query
    unmapped = text.unmapped, -- converts an IPv4-mapped IPv6 address to IPv4
    client_name = require "headgate.http.client_name",
    in_place = span.of, -- makes a span, a string-like view of nginx's memory that avoids a copy
    join = span.join,
    look_up = span.look_up, -- indexes a table with a string or a span
    join_query = require("headgate.http.rewrite").join_query,
}
