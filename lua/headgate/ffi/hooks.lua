--- C callbacks that extend a "try", which is one attempt by nginx to send a request to a backend (a "peer"). They add three
-- things that no nginx phase offers: a deadline, a check of the status before the response is forwarded, and per-request TLS
-- settings for a new connection. See docs/design/route-backends.md.
--
-- native.lua copies this function to a separate Lua state, so it can use neither upvalues nor ngx.
-- `interface` holds the shared C declarations. `exports` points to the headgate_hooks struct that receives the callbacks.
return function(interface, exports)
    local bit = require "bit"
    local ffi = require "ffi"
    local C, cast = ffi.C, ffi.cast
    jit.off() -- LuaJIT forbids compiled code to call a C function that calls back into Lua

    -- The "protocol" struct below describes a run of fields in the middle of ngx_http_upstream_t.
    ffi.cdef(interface .. [[
    typedef headgate_request request;
    typedef headgate_event event;
    typedef headgate_connection connection;
    typedef headgate_peer peer;
    typedef intptr_t (*handler)(request *);
    typedef headgate_try try_state;
    typedef struct {
        handler reinit_request, process_header;
        void *others[4];
        uintptr_t start_time;
        try_state *state;
    } protocol;
    typedef struct { int type; void *value; } general_name;

    extern volatile uintptr_t ngx_current_msec;
    extern int ngx_ssl_connection_index;
    void ngx_rbtree_insert(void *tree, void *node);
    void ngx_rbtree_delete(void *tree, void *node);
    void ngx_log_error_core(uintptr_t level, void *log, int error, const char *format, ...);

    void *SSL_set_SSL_CTX(void *ssl, void *context);
    void SSL_set_verify(void *ssl, int mode, void *callback);
    long SSL_ctrl(void *ssl, int command, long number, const char *text);
    connection *SSL_get_ex_data(void *ssl, int index);
    int SSL_get_ex_data_X509_STORE_CTX_idx(void);
    void *X509_STORE_CTX_get_ex_data(void *check, int index);
    void *X509_STORE_CTX_get0_cert(void *check);
    int X509_STORE_CTX_get_error(void *check);
    void X509_STORE_CTX_set_error(void *check, int error);
    int X509_verify_cert(void *check);
    const char *X509_verify_cert_error_string(long error);
    void *X509_get_ext_d2i(void *certificate, int id, int *critical, int *index);
    int OPENSSL_sk_num(void *stack);
    general_name *OPENSSL_sk_value(void *stack, int index);
    const char *ASN1_STRING_get0_data(void *text);
    int ASN1_STRING_length(void *text);
    void GENERAL_NAMES_free(void *names);
    void ERR_clear_error(void);
    ]])

    -- Constants of nginx.
    local OK, ERROR = 0, -1 -- NGX_OK and NGX_ERROR
    local INVALID_HEADER, EARLY_HINTS = 40, 41 -- further results of nginx's parser for response headers
    local LOG_ERR = 4 -- NGX_LOG_ERR
    local TIMED_OUT, TIMER_SET = C.HEADGATE_TIMED_OUT, C.HEADGATE_TIMER_SET -- bits in the flags of an event
    -- Constants of OpenSSL.
    local VERIFY_NONE, VERIFY_PEER = 0, 1 -- SSL_VERIFY_NONE and SSL_VERIFY_PEER
    local SET_SERVER_NAME = 55 -- SSL_CTRL_SET_TLSEXT_HOSTNAME
    local SUBJECT_ALT_NAME = 85 -- NID_subject_alt_name
    local DNS, URI, IP = 2, 6, 7 -- the types of a subject alternative name: GEN_DNS, GEN_URI and GEN_IPADD
    local NAME_MISMATCH = 62 -- X509_V_ERR_HOSTNAME_MISMATCH

    local SERVER_ERRORS = { [500] = true, [502] = true, [503] = true, [504] = true }
    -- The range of word offsets in ngx_http_upstream_t at which the "protocol" struct may begin.
    local FIRST_WORD, LAST_WORD = 80, 160
    local ADDRESS = ffi.typeof("uintptr_t")
    local WORDS = ffi.typeof("void **")
    local PROTOCOL = ffi.typeof("protocol *")
    local EVENT_SIZE = ffi.sizeof("event")
    local timers = C.ngx_event_timer_rbtree

    -- A watch is our state for one request. The key is the request's address. A watch has these fields:
    --   event                           the nginx event of the deadline timer
    --   codes                           the statuses for which a response is dropped, such as " 500 503 "
    --   drop_server_errors              true if the SERVER_ERRORS are dropped too
    --   dropped                         the status of the response that the current try has dropped
    --   context, server_name, names     the TLS settings; see begin_try
    --   protocol                        the request's "protocol" struct
    --   reinit_request, process_header  nginx's original handlers, which our wrappers call
    local watches = {}

    local function address_of(r) return tonumber(cast(ADDRESS, r)) end
    local function string_or_nil(pointer) return pointer ~= nil and ffi.string(pointer) or nil end

    --- Wrap a Lua function as a C callback. If it raises an error, which would crash the worker, log the error and return on_error.
    local function callback(signature, on_error, run)
        return cast("void *", cast(signature, function(...)
            local ok, result = pcall(run, ...)
            if ok then
                return result
            end
            io.stderr:write("headgate: ", tostring(result), "\n")
            return on_error
        end))
    end

    local function cancel_timer(event)
        if bit.band(event.flags, TIMER_SET) ~= 0 then
            C.ngx_rbtree_delete(timers, event.timer)
        end
        event.flags = 0
    end

    --- Simulate a backend timeout when the deadline passes, and prevent a retry.
    local on_deadline = callback("void (*)(event *)", nil, function(event)
        local peer = event.data.upstream.peer -- event.data is the request
        local c = peer.connection
        if c ~= nil then
            peer.tries = 0
            c.read.flags = bit.bor(c.read.flags, TIMED_OUT)
            c.write.flags = bit.bor(c.write.flags, TIMED_OUT)
            c.read.handler(c.read)
        end
    end)

    local on_request_end = callback("void (*)(event *)", nil, function(event)
        cancel_timer(event)
        watches[address_of(event.data)] = nil
    end)

    -- Create the watch of a request. The timer event is allocated as the data of a cleanup handler, so nginx passes it to
    -- on_request_end before it frees the request.
    local function new_watch(r)
        local cleanup = C.ngx_http_cleanup_add(r, EVENT_SIZE)
        assert(cleanup ~= nil, "out of memory")
        local event = cast("event *", cleanup.data)
        ffi.fill(event, EVENT_SIZE)
        event.data = r
        event.handler = on_deadline
        event.log = r.connection.log
        cleanup.handler = on_request_end
        watches[address_of(r)] = { event = event, codes = "" }
        return watches[address_of(r)]
    end

    local wrappers = {}

    --- Replace nginx's handler `name` with our wrapper, and save the original in the watch. This must be repeated, because
    -- nginx's proxy module replaces its header parser after the status line and before each retry.
    local function intercept(watch, name)
        local original = watch.protocol[name]
        if original ~= wrappers[name] then
            watch[name] = original
            watch.protocol[name] = wrappers[name]
        end
    end

    -- nginx calls reinit_request before each retry.
    wrappers.reinit_request = callback("handler", ERROR, function(r)
        local watch = watches[address_of(r)]
        local result = watch.reinit_request(r)
        intercept(watch, "process_header")
        return result
    end)

    -- Let nginx parse the response header, and then drop the response if its status is unwanted.
    wrappers.process_header = callback("handler", ERROR, function(r)
        local watch = watches[address_of(r)]
        local result = watch.process_header(r)
        local protocol = watch.protocol
        intercept(watch, "process_header")
        if result == EARLY_HINTS then
            protocol.state.status = 0 -- otherwise nginx would keep the interim status 103 as the status of the try
        end
        local status = tonumber(protocol.state.status)
        local is_unwanted_error = watch.drop_server_errors and SERVER_ERRORS[status]
        local unwanted = is_unwanted_error or watch.codes:find(" " .. status .. " ", 1, true)
        -- If the peer has no address, the try is over and nginx is parsing a stale response from the cache.
        if result ~= OK or not unwanted or r.upstream.peer.address[0] == 0 then
            return result
        end
        -- Pretend that the header is invalid, so that nginx treats the try as failed. Record the header's arrival time for the log.
        watch.dropped = status
        protocol.state.header_time = C.ngx_current_msec - protocol.start_time
        return INVALID_HEADER
    end)

    local protocol_word -- caches the offset that find_protocol() has found

    --- Find the "protocol" struct, whose offset differs between nginx versions. We recognize it by its last two fields,
    -- which hold the start time and the state of the current try.
    local function find_protocol(r)
        -- r.states is an array with one state per try. Its last element belongs to the current try.
        local states = r.states
        local state = address_of(states.first + (states.count - 1) * states.size)
        -- Search the whole range the first time. Afterwards, check only the cached offset.
        for word = protocol_word or FIRST_WORD, protocol_word or LAST_WORD do
            local protocol = cast(PROTOCOL, cast(WORDS, r.upstream) + word)
            if address_of(protocol.state) == state and protocol.start_time <= C.ngx_current_msec
                and protocol.start_time >= r.upstream.peer.start_time then
                protocol_word = word
                return protocol
            end
        end
    end

    -- Install the wrappers that inspect the status of each response. Return false if the "protocol" struct cannot be found.
    local function intercept_statuses(r, watch)
        watch.protocol = find_protocol(r)
        if watch.protocol then
            intercept(watch, "reinit_request")
            intercept(watch, "process_header")
        end
        return watch.protocol ~= nil
    end

    --- nginx calls the peer's set_session hook between SSL_new and the handshake. We use the hook to apply the request's
    -- TLS settings, and do not resume a session.
    local apply_tls_settings = callback("intptr_t (*)(peer *, void *)", ERROR, function(peer)
        local c = peer.connection
        local watch = watches[address_of(c.data)] -- c.data is the request
        -- nginx's TLS state is in ssl[0], or in ssl[1] in a build with QUIC, and begins with the SSL object.
        local tls_state = c.ssl[0] ~= nil and c.ssl[0] or c.ssl[1]
        local ssl = tls_state[0]
        if C.SSL_set_SSL_CTX(ssl, watch.context) == nil then
            return ERROR
        end
        if watch.server_name and C.SSL_ctrl(ssl, SET_SERVER_NAME, 0, watch.server_name) ~= 1 then
            return ERROR
        end
        C.SSL_set_verify(ssl, watch.names and VERIFY_PEER or VERIFY_NONE, nil)
        return OK
    end)

    --- Match a DNS name from the certificate against a name from the policy. A wildcard in the certificate covers one label
    -- (RFC 9525 section 6.3). A wildcard in the policy covers any number of labels.
    local function same_host(presented, wanted)
        if wanted:sub(1, 2) == "*." then
            local suffix = wanted:sub(2) -- such as ".example.com"
            return #presented > #suffix and presented:sub(-#suffix) == suffix
        end
        if presented == wanted then
            return true
        end
        local after_first_label = wanted:match("^[^.]+(%..+)$") or wanted
        return presented == "*" .. after_first_label
    end

    local function hex(character) return ("%02x"):format(character:byte()) end

    -- Report whether a subject alternative name is in the list `names`, such as "DNS:a.example IP:c0000201". IPs are in hexadecimal.
    local function is_wanted(name, names)
        if name.type ~= DNS and name.type ~= URI and name.type ~= IP then
            return false
        end
        local value = name.value
        local presented = ffi.string(C.ASN1_STRING_get0_data(value), C.ASN1_STRING_length(value))
        for kind, wanted in names:gmatch("(%u+):(%S+)") do
            local matches = false
            if kind == "URI" and name.type == URI then
                matches = presented == wanted
            elseif kind == "IP" and name.type == IP then
                matches = presented:gsub(".", hex) == wanted
            elseif kind == "DNS" and name.type == DNS then
                matches = same_host(presented:lower(), wanted)
            end
            if matches then
                return true
            end
        end
        return false
    end

    local function has_name(certificate, names)
        local alt_names = C.X509_get_ext_d2i(certificate, SUBJECT_ALT_NAME, nil, nil)
        local found = false
        for i = 0, C.OPENSSL_sk_num(alt_names) - 1 do
            found = found or is_wanted(C.OPENSSL_sk_value(alt_names, i), names)
        end
        C.GENERAL_NAMES_free(alt_names)
        return found
    end

    exports = cast("headgate_hooks *", exports)

    --- Verify the backend's certificate chain and names. This is a callback for SSL_CTX_set_cert_verify_callback.
    -- It returns 1 to accept the certificate, and 0 to reject it.
    exports.verify = callback("int (*)(void *, void *)", 0, function(store_context)
        local ssl = C.X509_STORE_CTX_get_ex_data(store_context, C.SSL_get_ex_data_X509_STORE_CTX_idx())
        local c = C.SSL_get_ex_data(ssl, C.ngx_ssl_connection_index)
        local names = watches[address_of(c.data)].names
        local reason
        if C.X509_verify_cert(store_context) ~= 1 then
            reason = string_or_nil(C.X509_verify_cert_error_string(C.X509_STORE_CTX_get_error(store_context)))
        elseif not has_name(C.X509_STORE_CTX_get0_cert(store_context), names) then
            C.X509_STORE_CTX_set_error(store_context, NAME_MISMATCH)
            reason = "it has none of the names " .. names
        else
            return 1
        end
        C.ngx_log_error_core(LOG_ERR, c.log, 0, "the upstream's certificate is refused: %s", reason)
        return 0
    end)

    --- Accept any certificate. This is a callback for SSL_set_verify. The session still records the verification result.
    exports.tolerate = callback("int (*)(int, void *)", 0, function()
        C.ERR_clear_error()
        return 1
    end)

    --- Configure the next try. Call this in the balancer phase. The last four arguments may be NULL.
    --   ms           the deadline in milliseconds, or 0 for none
    --   codes        the statuses for which the response is dropped, such as " 500 503 "
    --   context      the SSL_CTX for the connection to the backend
    --   server_name  the name to send as SNI
    --   names        the backend's certificate must have one of these names, such as "DNS:a URI:b"
    -- Returns false if our C declarations do not match the running nginx.
    exports.begin_try = callback(
        "bool (*)(request *, double, const char *, void *, const char *, const char *)", false,
        function(r, ms, codes, context, server_name, names)
            local log = r.connection.log
            local upstream = r.upstream
            if upstream == nil then
                return false
            end
            -- Verify the memory layout: the log pointer must appear where we expect it. In the peer, that is one of two
            -- words, depending on the nginx version.
            local peer_has_log = upstream.peer.rest[0] == log or upstream.peer.rest[1] == log
            if not peer_has_log or r.connection.read.log ~= log then
                return false
            end
            local watch = watches[address_of(r)] or new_watch(r)
            local event = watch.event
            cancel_timer(event)
            if ms > 0 then -- Start the timer by hand, because ngx_add_timer is a macro that the FFI cannot call.
                event.flags = TIMER_SET
                event.timer.key = C.ngx_current_msec + ms
                C.ngx_rbtree_insert(timers, event.timer)
            end
            if context ~= nil then
                watch.context = context
                watch.server_name = string_or_nil(server_name)
                watch.names = string_or_nil(names)
                upstream.peer.set_session = apply_tls_settings
            end
            watch.codes = string_or_nil(codes) or ""
            watch.dropped = nil
            return codes == nil or intercept_statuses(r, watch)
        end)

    --- Treat a server error as a broken connection, so that nginx serves a stale response from its cache.
    -- Call this in the balancer phase. Returns false if our C declarations do not match the running nginx.
    exports.drop_errors = callback("bool (*)(request *)", false, function(r)
        local watch = watches[address_of(r)] or new_watch(r)
        watch.drop_server_errors = true
        return intercept_statuses(r, watch)
    end)

    -- Cancel the deadline of the current try.
    exports.lift_deadline = callback("void (*)(request *)", nil, function(r)
        local watch = watches[address_of(r)]
        if watch then
            cancel_timer(watch.event)
        end
    end)

    --- Return the status of the dropped response, or 0 if none was dropped. This also restores that status in $upstream_status.
    exports.dropped = callback("int (*)(request *)", 0, function(r)
        local watch = watches[address_of(r)]
        if not watch or not watch.dropped then
            return 0
        end
        watch.protocol.state.status = watch.dropped
        return watch.dropped
    end)
end
