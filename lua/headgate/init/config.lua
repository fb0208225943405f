--- The settings that nginx.conf passes to init_by_lua, with their defaults. load.lua fills this table at each start and reload.
-- A "profile" is an nginx location with one combination of buffer sizes, backend protocol and TLS settings.
local _M = {
    schema = 0, build = "", generation = "", -- the versions of the data format, the Lua files and nginx.conf
    load = 0, -- increases with each reload (load_number.lua)
    profiles = {},
    streaming = {}, -- the profiles that do not buffer bodies
    -- A profile's location can have two copies for large uploads (route/uploads.lua).
    streamed_copies = {}, -- the profiles whose location has a copy that streams the body to the backend, for when the disk is full
    wide_copies = {}, -- the profiles whose location has a copy that streams the body and also has a larger HTTP/2 window
    custom_retries = false, -- whether the administrator has set upstreams.nextUpstream
    own_headers = {}, -- the profiles for which Lua must clear forwarding headers that the client has sent (forwarding.lua)
    plain_steps = nil, -- the name of the profile that equals the default one, but also runs filters such as authentication
    authorities = {}, -- the client certificate CA of each hostname that has its own server block
    gateway_ports = {}, -- "address:port" of the servers that only Gateways have
    listeners = 0,
    metrics = false,
    tracing = nil,
    log_phase = false, -- whether Lua runs at the end of each request
    limited = false, -- whether any upstream has a concurrency limit (route/limited.lua)
    default_streams = false, -- whether "location /" streams request bodies; set only along with `limited`
    default_body_limit = 0, -- the default maximum size of a request body, in bytes; 0 means no limit
    ca_paths = "", -- where to find the system's CA certificates
    access_log = false,
    access_log_file = nil, -- the path of the access log, unless it is a device
    logs_route = false, -- whether the access log reads $headgate_logged_namespace and $headgate_logged_route
    hsts = false,
    loose_paths = false, -- whether access checks also cover paths that differ in case or a trailing slash: true, or "same-service"
    http3 = false,
    keepalive_requests = 0, -- the number of requests after which nginx closes a client's connection
    -- The pools for Windows logins (upstream/windows_login.lua): their number, and their keepalive_time and keepalive_timeout in seconds.
    login_pools = 0, login_max_age = 0, login_idle = 0,

    -- These three switches enable rules that apply to all hostnames (route/global_rules.lua).
    request_rules = false, -- whether there are rules such as blocked client IPs
    odd_headers = false, -- whether nginx accepts header names such as X_User
    route_variables = false, -- whether the $headgate_route_* variables must be set

    -- The longest Cookie header that a login may cause. It follows http.largeHeaderBufferSize only if that is changed, because a CDN or
    -- a load balancer in front often accepts no more than this.
    max_header_bytes = 8192,
    reserved = nil, -- the dashboard's hostname, and the only namespace whose routes may serve it (reserved.lua)

    forwarding = {}, -- names of headers that only trusted proxies may send, in lower case
    configured_headers = {}, -- names of the headers that the configuration sets or trusts
    trusted_proxies = {},
    trusts = false, -- whether any proxy in front of headgate is trusted
    trusts_headers = false, -- whether trusted proxies may send the forwarding headers

    -- Files, sockets and limits of individual features.
    body_space = nil, body_folder = nil, -- the disk space and the folder for buffered bodies (bodies.lua)
    body_most = nil, -- the default limit for one buffered body, in bytes; 0 means no limit
    countries = nil, -- the path of the IP-to-country database
    cache_space = nil, cache_folder = nil, -- the response cache; the folder is set only if a route uses it
    error_queue = nil, -- the file in which nginx queues its error messages (error_log.lua)
    passthrough = nil, -- the socket of the process that serves TLS passthrough
    acme = false, acme_socket = nil, -- for serving ACME challenges (acme.lua)
    ticket_seconds = nil, -- the TLS session lifetime, if the edge hosts share their ticket keys
    calls_socket = nil, -- the internal socket for HTTP calls made from Lua (calls.lua)
    saved_folder = nil, -- where quotas and logouts are stored
    bindings_folder = nil, -- where client IP bindings are stored; it is in memory, so that no request waits for a disk
    retry_socket = nil, -- the internal socket for the test of retries (spare_try.lua), and for lookups in the cache (peek.lua)
}

return _M
