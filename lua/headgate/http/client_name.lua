--- Names a client, for limits and fair queues. The first character of a name says where the rest comes from, so that names of different
-- kinds cannot collide. Quotas are stored under these names, so they must not change.
local client_network = require "headgate.http.client_network"

local _M = {}

function _M.of_claim(value) return "c" .. value end

function _M.of_subject(claims) return "s" .. tostring(claims.iss) .. "\n" .. tostring(claims.sub) end

function _M.of_password_user(name) return "p" .. name end

function _M.of_address(binary_address, ipv6_prefix_bits) return "a" .. client_network(binary_address, ipv6_prefix_bits) end

return _M
