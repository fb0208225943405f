--- The settings that nginx.conf passed to init_by_lua. Each load of the configuration has its own.
local _M = {
    schema = 0, build = "", generation = "",
    load = 0, -- its number: see load_number.lua
    profiles = {}, -- a set
    streaming = {}, -- the set of those that pass bodies on as they come
    streamed_copies = {}, wide_copies = {}, -- sets of profiles: see route/uploads.lua
    custom_retries = false, -- the administrator has set upstreams.nextUpstream
    own_headers = {}, -- the set of those for which Lua must clear headers: see forwarding.lua
    plain_steps = nil, -- the one that is the default profile with the phases of filters
    authorities = {}, -- by host with a server of its own: see filter/clientcertificate/handler.lua
    gateway_ports = {}, -- "address:port" of the servers that only Gateways have
    listeners = 0, -- how many there are
    metrics = false, -- requests are counted
    tracing = nil, -- see tracing.lua
    log_phase = false, -- the end of each request is seen
    limited = false, default_body_limit = 0, -- see route/limited.lua
    ca_paths = "", -- see upstream/policy/system_authorities.lua
    access_log = false, -- there is one
    hsts = false, -- hosts with TLS get Strict-Transport-Security
    loose_paths = false, -- guardLoosePaths: see route/protection/loose.lua
    http3 = false, -- there are listeners of QUIC
    request_rules = false, odd_headers = false, route_variables = false, -- see global_rules.lua
    max_header_bytes = 8192, -- the longest header line of a request: http.largeHeaderBufferSize
    reserved = nil, -- host and namespace of the published dashboard: see reserved.lua
    forwarding = {}, -- names of headers that only trusted proxies may send, in lower case
    configured_headers = {}, -- names of the headers that the configuration sets or trusts
    trusted_proxies = {}, -- their CIDRs
    trusts = false, -- some proxy in front is trusted
    trusts_headers = false, -- and may send those headers
    body_space = nil, body_folder = nil, body_most = nil, -- see bodies.lua
    countries = nil, -- the file of http/countries.lua
    cache_space = nil, cache_folder = nil, -- the folder only while a route has a cache
    error_queue = nil, -- see error_log.lua
    passthrough = nil, -- the socket of the stream process: see passthrough.lua
    acme = false, acme_socket = nil, -- see acme.lua
    ticket_seconds = nil, -- how long a TLS session lasts, if the group shares its tickets
    calls_socket = nil, -- see calls.lua
    quota_folder = nil, -- see shared/quota_files.lua
    retry_socket = nil, -- see spare_try.lua
}

return _M
