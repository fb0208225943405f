--- C callbacks that extend a "try", which is one attempt by nginx to send a request to a backend (a "peer"). They add three
-- things that no nginx phase offers: a deadline, a check of the status before the response is forwarded, and per-request TLS
-- settings for a new connection. See docs/design/gateway-api.md.
--
-- For example, to retry on status 503, begin_try wraps nginx's parser for response headers. When a 503 arrives, the wrapper "drops" the
-- response: it reports an invalid header, so nginx treats the try as failed and forwards nothing of it to the client.
--
-- The whole file is one function, which native.lua copies to a separate Lua VM (a lua_State). The function therefore cannot use upvalues
-- or ngx. The separate VM is needed because LuaJIT runs a callback on the coroutine that last used the FFI. In nginx's main VM, that
-- coroutine belongs to some request, and may be suspended or already freed.
--
-- `interface` holds the shared C declarations. `exports` points to the headgate_hooks struct that receives the callbacks.
return function(interface, exports, find_upstream_handlers)
    local bit = require "bit"
    local ffi = require "ffi"
    local C, cast = ffi.C, ffi.cast
    jit.off() -- LuaJIT forbids compiled code to call a C function that calls back into Lua

    ffi.cdef(interface .. [[
    typedef headgate_request request;
    typedef headgate_event event;
    typedef headgate_connection connection;
    typedef headgate_peer peer;
    typedef intptr_t (*handler)(request *);
    typedef struct { int type; void *value; } general_name;

    typedef struct { uint32_t bits; const char *data; } variable_value;
    extern int ngx_ssl_connection_index;
    uintptr_t ngx_hash_key(const char *text, size_t length);
    variable_value *ngx_http_get_variable(request *r, headgate_text *name, uintptr_t hash);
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

    local OK, ERROR = 0, -1 -- NGX_OK and NGX_ERROR
    local INVALID_HEADER, EARLY_HINTS = 40, 41 -- further results of nginx's parser for response headers
    local LOG_ERR = 4 -- NGX_LOG_ERR
    local TIMED_OUT, TIMER_SET = C.HEADGATE_TIMED_OUT, C.HEADGATE_TIMER_SET -- bits in the flags of an event
    local VERIFY_NONE, VERIFY_PEER = 0, 1 -- SSL_VERIFY_NONE and SSL_VERIFY_PEER
    local SET_SERVER_NAME = 55 -- SSL_CTRL_SET_TLSEXT_HOSTNAME
    local SUBJECT_ALT_NAME = 85 -- NID_subject_alt_name
    local DNS, URI, IP = 2, 6, 7 -- the types of a subject alternative name: GEN_DNS, GEN_URI and GEN_IPADD
    local NAME_MISMATCH = 62 -- X509_V_ERR_HOSTNAME_MISMATCH

    local SERVER_ERRORS = { [500] = true, [502] = true, [503] = true, [504] = true }
    local NOT_MODIFIED = 304
    local CACHE_CONTROL = "upstream_http_cache_control"
    local LENGTH_MASK, NOT_FOUND = 0x0fffffff, 0x40000000 -- in the bits of a variable_value
    local ADDRESS = ffi.typeof("uintptr_t")
    local EVENT_SIZE = ffi.sizeof("event")
    local timers = C.ngx_event_timer_rbtree

    -- Our state for each request, by the address of the request. An entry has these fields:
    --   deadline_event                        the nginx timer that ends the current try
    --   statuses_to_drop                      a list with a space around each status, such as " 500 503 "
    --   drop_server_errors                    true if the SERVER_ERRORS are dropped too
    --   dropped_status                        set once the current try has dropped its response
    --   awaits_revalidation                   true until a 304 has arrived for an expired cache entry
    --   revalidation_control                  the Cache-Control of that 304
    --   ssl_ctx, server_name                  OpenSSL's context for the backend connection, and the name to send as SNI
    --   allowed_names                         the backend's certificate must have one of these names; nil turns verification off
    --   upstream_fields                       a pointer into the request's ngx_http_upstream_t
    --   reinit_request, process_header        nginx's original handlers, which our wrappers call
    local states_by_request = {}

    local function address_of(pointer) return tonumber(cast(ADDRESS, pointer)) end
    local function string_or_nil(pointer) return pointer ~= nil and ffi.string(pointer) or nil end

    --- An error in a C callback would crash the worker.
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

    --- Simulate a backend timeout when the deadline passes: mark the connection as timed out, and call its read handler, as nginx's own
    -- timer would.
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
        states_by_request[address_of(event.data)] = nil
    end)

    local function new_state(r)
        -- The timer must be canceled before nginx frees the request, so register a cleanup handler. nginx allocates EVENT_SIZE bytes as the
        -- handler's argument, cleanup.data. We keep the timer's event in that memory, so on_request_end receives the event.
        local cleanup = C.ngx_http_cleanup_add(r, EVENT_SIZE)
        assert(cleanup ~= nil, "out of memory")
        local event = cast("event *", cleanup.data)
        ffi.fill(event, EVENT_SIZE)
        event.data = r
        event.handler = on_deadline
        event.log = r.connection.log
        cleanup.handler = on_request_end
        states_by_request[address_of(r)] = { deadline_event = event, statuses_to_drop = "" }
        return states_by_request[address_of(r)]
    end

    local wrappers = {}

    --- Replace nginx's handler `name` with our wrapper, and save the original as state[name], where the wrapper calls it. nginx's proxy
    -- module overwrites process_header after the status line and before each retry, so the wrappers must call this again at those points.
    local function install_wrapper(state, name)
        local original = state.upstream_fields[name]
        if original ~= wrappers[name] then
            state[name] = original
            state.upstream_fields[name] = wrappers[name]
        end
    end

    -- nginx calls reinit_request before each retry. The original handler resets the header parser, so wrap the parser again afterwards.
    wrappers.reinit_request = callback("handler", ERROR, function(r)
        local state = states_by_request[address_of(r)]
        local result = state.reinit_request(r)
        install_wrapper(state, "process_header")
        return result
    end)

    local function read_cache_control(r)
        local name = ffi.new("headgate_text", #CACHE_CONTROL, CACHE_CONTROL)
        local value = C.ngx_http_get_variable(r, name, C.ngx_hash_key(name.data, name.len))
        local is_found = value ~= nil and bit.band(value.bits, NOT_FOUND) == 0
        return is_found and ffi.string(value.data, bit.band(value.bits, LENGTH_MASK)) or nil
    end

    wrappers.process_header = callback("handler", ERROR, function(r)
        local state = states_by_request[address_of(r)]
        local result = state.process_header(r)
        local upstream_fields = state.upstream_fields
        install_wrapper(state, "process_header") -- after the status line, nginx has switched to another parser
        if result == EARLY_HINTS then
            upstream_fields.current_try.status = 0 -- otherwise nginx would keep the interim status 103 as the status of the try
        end
        local status = tonumber(upstream_fields.current_try.status)
        if result == OK and status == NOT_MODIFIED and state.awaits_revalidation then
            state.awaits_revalidation = false -- nginx parses the cached headers next, while the status stays 304
            state.revalidation_control = read_cache_control(r)
        end
        local is_error_to_drop = state.drop_server_errors and SERVER_ERRORS[status]
        local should_drop = is_error_to_drop or state.statuses_to_drop:find(" " .. status .. " ", 1, true)
        if result ~= OK or not should_drop then
            return result
        end
        -- After all tries have failed, nginx may parse a stale response from its cache. That response must not be dropped, although
        -- `status` is still that of the failed try. By then, nginx has cleared the peer's sockaddr, which we declare as address[0].
        local is_from_cache = r.upstream.peer.address[0] == 0
        if is_from_cache then
            return result
        end
        -- Pretend that the header is invalid, so that nginx treats the try as failed. Record the header's arrival time for the log.
        state.dropped_status = status
        upstream_fields.current_try.header_time = C.ngx_current_msec - upstream_fields.start_time
        return INVALID_HEADER
    end)

    local known_word_offset -- the offset of upstream_fields, once it has been found

    local function install_status_wrappers(r, state)
        local word_offset
        state.upstream_fields, word_offset = find_upstream_handlers(ffi, r, known_word_offset)
        if state.upstream_fields then
            known_word_offset = word_offset
            install_wrapper(state, "reinit_request")
            install_wrapper(state, "process_header")
        end
        return state.upstream_fields ~= nil
    end

    --- Apply the request's TLS settings to a new backend connection. This replaces the peer's set_session hook, because nginx calls
    -- that hook at the right moment: after SSL_new and before the handshake. The hook's usual job, resuming a session, is skipped.
    local apply_tls_settings = callback("intptr_t (*)(peer *, void *)", ERROR, function(peer)
        local c = peer.connection
        local state = states_by_request[address_of(c.data)] -- c.data is the request
        -- The position of the TLS state depends on the build, so we declare two consecutive pointers as the array c.ssl. Without QUIC, the
        -- state is in ssl[0]. With QUIC, it is in ssl[1], and ssl[0] is the QUIC stream, which is NULL on a backend connection.
        local tls_state = c.ssl[0] ~= nil and c.ssl[0] or c.ssl[1]
        local ssl = tls_state[0] -- the first field of that state is OpenSSL's SSL object
        if C.SSL_set_SSL_CTX(ssl, state.ssl_ctx) == nil then
            return ERROR
        end
        if state.server_name and C.SSL_ctrl(ssl, SET_SERVER_NAME, 0, state.server_name) ~= 1 then
            return ERROR
        end
        C.SSL_set_verify(ssl, state.allowed_names and VERIFY_PEER or VERIFY_NONE, nil)
        return OK
    end)

    --- Report whether a DNS name that the certificate presents matches an allowed name. Either may be a wildcard:
    --   - A presented "*.example.com" covers one label, so it matches "a.example.com" but not "a.b.example.com" (RFC 9525 section 6.3).
    --   - An allowed "*.example.com" covers any number of labels, so it matches both.
    local function dns_name_matches(presented, allowed)
        if allowed:sub(1, 2) == "*." then
            local suffix = allowed:sub(2)
            return #presented > #suffix and presented:sub(-#suffix) == suffix
        end
        if presented == allowed then
            return true
        end
        local after_first_label = allowed:match("^[^.]+(%..+)$") or allowed
        return presented == "*" .. after_first_label
    end

    local function hex(character) return ("%02x"):format(character:byte()) end

    -- Report whether a subject alternative name is in allowed_names, such as "DNS:a.example IP:c0000201". That list has IP addresses in
    -- hexadecimal (c0000201 is 192.0.2.1), whereas the certificate has them as raw bytes.
    local function is_allowed_name(alt_name, allowed_names)
        if alt_name.type ~= DNS and alt_name.type ~= URI and alt_name.type ~= IP then
            return false
        end
        local value = alt_name.value
        local presented = ffi.string(C.ASN1_STRING_get0_data(value), C.ASN1_STRING_length(value))
        for kind, allowed in allowed_names:gmatch("(%u+):(%S+)") do
            local matches = false
            if kind == "URI" and alt_name.type == URI then
                matches = presented == allowed
            elseif kind == "IP" and alt_name.type == IP then
                matches = presented:gsub(".", hex) == allowed
            elseif kind == "DNS" and alt_name.type == DNS then
                matches = dns_name_matches(presented:lower(), allowed)
            end
            if matches then
                return true
            end
        end
        return false
    end

    local function has_allowed_name(certificate, allowed_names)
        local alt_names = C.X509_get_ext_d2i(certificate, SUBJECT_ALT_NAME, nil, nil)
        local found = false
        for i = 0, C.OPENSSL_sk_num(alt_names) - 1 do
            found = found or is_allowed_name(C.OPENSSL_sk_value(alt_names, i), allowed_names)
        end
        C.GENERAL_NAMES_free(alt_names)
        return found
    end

    exports = cast("headgate_hooks *", exports)

    --- This is a callback for SSL_CTX_set_cert_verify_callback. It returns 1 to accept the certificate, and 0 to reject it.
    exports.verify = callback("int (*)(void *, void *)", 0, function(store_context)
        local ssl = C.X509_STORE_CTX_get_ex_data(store_context, C.SSL_get_ex_data_X509_STORE_CTX_idx())
        local c = C.SSL_get_ex_data(ssl, C.ngx_ssl_connection_index)
        local allowed_names = states_by_request[address_of(c.data)].allowed_names
        local reason
        if C.X509_verify_cert(store_context) ~= 1 then
            reason = string_or_nil(C.X509_verify_cert_error_string(C.X509_STORE_CTX_get_error(store_context)))
        elseif not has_allowed_name(C.X509_STORE_CTX_get0_cert(store_context), allowed_names) then
            C.X509_STORE_CTX_set_error(store_context, NAME_MISMATCH)
            reason = "it has none of the names " .. allowed_names
        else
            return 1
        end
        C.ngx_log_error_core(LOG_ERR, c.log, 0, "the endpoint's certificate is refused: %s", reason)
        return 0
    end)

    --- Accept any client certificate, for listeners that also serve clients without a valid one. It is a callback for SSL_set_verify. The
    -- TLS session still records the verification result.
    exports.accept_any_certificate = callback("int (*)(int, void *)", 0, function()
        C.ERR_clear_error()
        return 1
    end)

    --- Configure the next try. Call this in the balancer phase. The last four arguments may be NULL.
    --   timeout_ms        the time until the deadline, or 0 for no deadline
    --   statuses_to_drop  such as " 500 503 "
    --   ssl_ctx           OpenSSL's context for the connection to the backend
    --   server_name       the name to send as SNI
    --   allowed_names     the backend's certificate must have one of these, such as "DNS:a URI:b"; NULL turns verification off
    -- Returns false if our C declarations do not match the running nginx.
    exports.begin_try = callback(
        "bool (*)(request *, double, const char *, void *, const char *, const char *)", false,
        function(r, timeout_ms, statuses_to_drop, ssl_ctx, server_name, allowed_names)
            local log = r.connection.log
            local upstream = r.upstream
            if upstream == nil then
                return false
            end
            -- Verify the memory layout: the peer and the client's read event must both point to the request's log. In the peer, the log
            -- is the first or the second word after our declared fields (`rest`), depending on the nginx version.
            local peer_has_log = upstream.peer.rest[0] == log or upstream.peer.rest[1] == log
            if not peer_has_log or r.connection.read.log ~= log then
                return false
            end
            local state = states_by_request[address_of(r)] or new_state(r)
            local event = state.deadline_event
            cancel_timer(event)
            if timeout_ms > 0 then -- Start the timer by hand, because ngx_add_timer is a macro that the FFI cannot call.
                event.flags = TIMER_SET
                event.timer.key = C.ngx_current_msec + timeout_ms
                C.ngx_rbtree_insert(timers, event.timer)
            end
            if ssl_ctx ~= nil then
                state.ssl_ctx = ssl_ctx
                state.server_name = string_or_nil(server_name)
                state.allowed_names = string_or_nil(allowed_names)
                upstream.peer.set_session = apply_tls_settings
            end
            state.statuses_to_drop = string_or_nil(statuses_to_drop) or ""
            state.dropped_status = nil
            if statuses_to_drop == nil then
                return true
            end
            local installed = install_status_wrappers(r, state)
            return installed
        end)

    --- Drop the SERVER_ERRORS for this request. nginx then sees a failed try instead of a response, and serves a stale response from its
    -- cache. Call this in the balancer phase. Returns false if our C declarations do not match the running nginx.
    exports.drop_errors = callback("bool (*)(request *)", false, function(r)
        local state = states_by_request[address_of(r)] or new_state(r)
        state.drop_server_errors = true
        return install_status_wrappers(r, state)
    end)

    --- Save the Cache-Control of a 304, which nginx overwrites with the cached headers before any phase runs. Call this in the balancer
    -- phase. Returns false if our C declarations do not match the running nginx.
    exports.watch_revalidation = callback("bool (*)(request *)", false, function(r)
        local state = states_by_request[address_of(r)] or new_state(r)
        state.awaits_revalidation = true
        return install_status_wrappers(r, state)
    end)

    --- The result may be NULL, and is valid until the request ends.
    exports.revalidation_control = callback("const char *(*)(request *)", nil, function(r)
        local state = states_by_request[address_of(r)]
        return state and state.revalidation_control
    end)

    exports.lift_deadline = callback("void (*)(request *)", nil, function(r)
        local state = states_by_request[address_of(r)]
        if state then
            cancel_timer(state.deadline_event)
        end
    end)

    --- Return the status of the response that the current try has dropped, or 0 if it has dropped none. nginx records such a try as 502, so
    -- this also writes the backend's real status back, for $upstream_status.
    exports.dropped = callback("int (*)(request *)", 0, function(r)
        local state = states_by_request[address_of(r)]
        if not state or not state.dropped_status then
            return 0
        end
        state.upstream_fields.current_try.status = state.dropped_status
        return state.dropped_status
    end)
end
