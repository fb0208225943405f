--- The string helpers that filters share with the router.
local redirect = require "headgate.http.redirect"
local span = require "headgate.ffi.span"
local text = require "headgate.http.text"

return {
    encode = text.encode, header_variable = text.header_variable, server_name = text.server_name,
    other_ending = text.other_ending, host_name = redirect.name,
    without_slash = redirect.without_slash, unmapped = text.unmapped,
    in_place = span.of, join = span.join, look_up = span.look_up,
    join_query = require("headgate.http.rewrite").join_query,
}
