--- Adds to a try what no phase of nginx offers: a deadline, a check of the status before the
-- response is passed on, and the TLS settings of a new connection (docs/design/0023-backends.md).
-- The function is copied to another Lua state (native.lua), so it has no upvalues and no ngx.
return function(interface, exports)
    local bit = require "bit"
    local ffi = require "ffi"
    local C, cast = ffi.C, ffi.cast
    jit.off() -- compiled code must not call what calls back

    -- interface has structures.lua; "protocol" lies in the middle of ngx_http_upstream_t.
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

    local OK, ERROR, INVALID_HEADER, EARLY_HINTS, LOG_ERR = 0, -1, 40, 41, 4
    local TIMED_OUT, TIMER_SET = C.HEADGATE_TIMED_OUT, C.HEADGATE_TIMER_SET
    local VERIFY_NONE, VERIFY_PEER, SET_SERVER_NAME = 0, 1, 55
    local SUBJECT_ALT_NAME, DNS, URI, IP, NAME_MISMATCH = 85, 2, 6, 7, 62
    local SERVER_ERRORS = { [500] = true, [502] = true, [503] = true, [504] = true }
    -- Where protocol may begin, in words.
    local FIRST_WORD, LAST_WORD = 80, 160
    local ADDRESS, WORDS, PROTOCOL = ffi.typeof("uintptr_t"), ffi.typeof("void **"),
        ffi.typeof("protocol *")
    local EVENT_SIZE, timers = ffi.sizeof("event"), C.ngx_event_timer_rbtree

    local watches = {}

    local function place(r) return tonumber(cast(ADDRESS, r)) end
    local function text(pointer) return pointer ~= nil and ffi.string(pointer) or nil end

    --- An error that left a callback would end the worker.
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

    local function cancel(event)
        if bit.band(event.flags, TIMER_SET) ~= 0 then
            C.ngx_rbtree_delete(timers, event.timer)
        end
        event.flags = 0
    end

    --- Do what nginx does when the peer was silent for too long, but without a further try.
    local expire = callback("void (*)(event *)", nil, function(event)
        local peer = event.data.upstream.peer
        local c = peer.connection
        if c ~= nil then
            peer.tries = 0
            c.read.flags = bit.bor(c.read.flags, TIMED_OUT)
            c.write.flags = bit.bor(c.write.flags, TIMED_OUT)
            c.read.handler(c.read)
        end
    end)

    local forget = callback("void (*)(event *)", nil, function(event)
        cancel(event)
        watches[place(event.data)] = nil
    end)

    local function new_watch(r)
        local cleanup = C.ngx_http_cleanup_add(r, EVENT_SIZE)
        assert(cleanup ~= nil, "out of memory")
        local event = cast("event *", cleanup.data)
        ffi.fill(event, EVENT_SIZE)
        event.data, event.handler, event.log, cleanup.handler = r, expire, r.connection.log, forget
        watches[place(r)] = { event = event, codes = "" }
        return watches[place(r)]
    end

    local ours = {}

    --- The proxy module replaces its parser after the status line, and before another try.
    local function intercept(watch, name)
        local theirs = watch.protocol[name]
        if theirs ~= ours[name] then
            watch[name], watch.protocol[name] = theirs, ours[name]
        end
    end

    ours.reinit_request = callback("handler", ERROR, function(r)
        local watch = watches[place(r)]
        local result = watch.reinit_request(r)
        intercept(watch, "process_header")
        return result
    end)

    ours.process_header = callback("handler", ERROR, function(r)
        local watch = watches[place(r)]
        local result, p = watch.process_header(r), watch.protocol
        intercept(watch, "process_header")
        if result == EARLY_HINTS then
            p.state.status = 0 -- nginx notes only the first status of a try by itself
        end
        local status = tonumber(p.state.status)
        local unwanted = watch.errors and SERVER_ERRORS[status]
            or watch.codes:find(" " .. status .. " ", 1, true)
        -- Without an address the try is over, and this is a stale answer from the cache.
        if result ~= OK or not unwanted or r.upstream.peer.address[0] == 0 then
            return result
        end
        watch.dropped, p.state.header_time = status, C.ngx_current_msec - p.start_time
        return INVALID_HEADER
    end)

    local protocol_word

    --- Its place differs between versions. It ends in the time and the state of the current try.
    local function find_protocol(r)
        local states = r.states
        local state = place(states.first + (states.count - 1) * states.size)
        for word = protocol_word or FIRST_WORD, protocol_word or LAST_WORD do
            local p = cast(PROTOCOL, cast(WORDS, r.upstream) + word)
            if place(p.state) == state and p.start_time <= C.ngx_current_msec
                and p.start_time >= r.upstream.peer.start_time then
                protocol_word = word
                return p
            end
        end
    end

    local function see_statuses(r, watch)
        watch.protocol = find_protocol(r)
        if watch.protocol then
            intercept(watch, "reinit_request")
            intercept(watch, "process_header")
        end
        return watch.protocol ~= nil
    end

    --- nginx calls this between SSL_new and the handshake, to resume a session. None is resumed.
    local prepare = callback("intptr_t (*)(peer *, void *)", ERROR, function(peer)
        local c = peer.connection
        local watch, ssl = watches[place(c.data)], (c.ssl[0] ~= nil and c.ssl[0] or c.ssl[1])[0]
        if C.SSL_set_SSL_CTX(ssl, watch.context) == nil
            or watch.server_name and C.SSL_ctrl(ssl, SET_SERVER_NAME, 0, watch.server_name) ~= 1
        then
            return ERROR
        end
        C.SSL_set_verify(ssl, watch.names and VERIFY_PEER or VERIFY_NONE, nil)
        return OK
    end)

    --- A wildcard covers one label in a certificate (RFC 9525 section 6.3), any number in a policy.
    local function same_host(shown, wanted)
        if wanted:sub(1, 2) == "*." then
            return #shown >= #wanted and shown:sub(1 - #wanted) == wanted:sub(2)
        end
        return shown == wanted or shown == "*" .. (wanted:match("^[^.]+(%..+)$") or wanted)
    end

    local function hex(byte) return ("%02x"):format(byte:byte()) end

    local function is_wanted(name, names)
        if name.type ~= DNS and name.type ~= URI and name.type ~= IP then
            return false
        end
        local value = name.value
        local shown = ffi.string(C.ASN1_STRING_get0_data(value), C.ASN1_STRING_length(value))
        for kind, wanted in names:gmatch("(%u+):(%S+)") do
            if kind == "URI" and name.type == URI and shown == wanted
                or kind == "IP" and name.type == IP and shown:gsub(".", hex) == wanted
                or kind == "DNS" and name.type == DNS and same_host(shown:lower(), wanted) then
                return true
            end
        end
        return false
    end

    local function has_name(certificate, names)
        local all, found = C.X509_get_ext_d2i(certificate, SUBJECT_ALT_NAME, nil, nil), false
        for i = 0, C.OPENSSL_sk_num(all) - 1 do
            found = found or is_wanted(C.OPENSSL_sk_value(all, i), names)
        end
        C.GENERAL_NAMES_free(all)
        return found
    end

    exports = cast("headgate_hooks *", exports)

    --- For SSL_CTX_set_cert_verify_callback.
    exports.verify = callback("int (*)(void *, void *)", 0, function(check)
        local ssl = C.X509_STORE_CTX_get_ex_data(check, C.SSL_get_ex_data_X509_STORE_CTX_idx())
        local c = C.SSL_get_ex_data(ssl, C.ngx_ssl_connection_index)
        local names, why = watches[place(c.data)].names
        if C.X509_verify_cert(check) ~= 1 then
            why = text(C.X509_verify_cert_error_string(C.X509_STORE_CTX_get_error(check)))
        elseif not has_name(C.X509_STORE_CTX_get0_cert(check), names) then
            C.X509_STORE_CTX_set_error(check, NAME_MISMATCH)
            why = "it has none of the names " .. names
        else
            return 1
        end
        C.ngx_log_error_core(LOG_ERR, c.log, 0, "the upstream's certificate is refused: %s", why)
        return 0
    end)

    --- For SSL_set_verify: go on with any certificate. The result stays in the session.
    exports.tolerate = callback("int (*)(int, void *)", 0, function()
        C.ERR_clear_error()
        return 1
    end)

    --- In the balancer phase: end the try after ms (0: never), drop an answer with one of the codes
    -- (" 500 503 "), and speak TLS by the SSL_CTX to a peer with one of the names ("DNS:a URI:b").
    -- Each pointer may be NULL. Gives false if nginx does not look as declared above.
    exports.begin_try = callback(
        "bool (*)(request *, double, const char *, void *, const char *, const char *)", false,
        function(r, ms, codes, context, server_name, names)
            local log, u = r.connection.log, r.upstream
            if u == nil or u.peer.rest[0] ~= log and u.peer.rest[1] ~= log
                or r.connection.read.log ~= log then
                return false
            end
            local watch = watches[place(r)] or new_watch(r)
            local event = watch.event
            cancel(event)
            if ms > 0 then
                event.flags, event.timer.key = TIMER_SET, C.ngx_current_msec + ms
                C.ngx_rbtree_insert(timers, event.timer)
            end
            if context ~= nil then
                watch.context, watch.server_name = context, text(server_name)
                watch.names, r.upstream.peer.set_session = text(names), prepare
            end
            watch.codes, watch.dropped = text(codes) or "", nil
            return codes == nil or see_statuses(r, watch)
        end)

    --- In the balancer phase: treat a server error as a broken connection, for which nginx sends a
    -- stale answer from its cache. Gives false if nginx does not look as declared above.
    exports.drop_errors = callback("bool (*)(request *)", false, function(r)
        local watch = watches[place(r)] or new_watch(r)
        watch.errors = true
        return see_statuses(r, watch)
    end)

    exports.lift_deadline = callback("void (*)(request *)", nil, function(r)
        local watch = watches[place(r)]
        if watch then
            cancel(watch.event)
        end
    end)

    --- The status of the answer that was dropped, or 0. It returns to $upstream_status.
    exports.dropped = callback("int (*)(request *)", 0, function(r)
        local watch = watches[place(r)]
        if not watch or not watch.dropped then
            return 0
        end
        watch.protocol.state.status = watch.dropped
        return watch.dropped
    end)
end
