--- C declarations of nginx's private structs, as one string for ffi.cdef. They match nginx 1.20 to 1.31, with or without OpenResty's
-- patches. At startup, layout.lua verifies them against the running nginx, and sets a flag for each group of structs that matches.
-- Check that flag, for example layout.fits.connection, before you use a struct.
--
-- Most declarations stop after the last field that headgate needs. Arrays named `skipped` are padding for fields that headgate does not
-- need.
return [[
typedef struct headgate_request headgate_request;
/* ngx_str_t */
typedef struct { size_t len; const char *data; } headgate_text;

/* ngx_log_t, with all fields that exist before nginx 1.29.7. Since then, --with-compat adds five words at its end. */
typedef struct {
    uintptr_t level, file, connection;
    /* headgate borrows this field to count the connections of each Kubernetes Service. Each Service has
       an account number, and a connection that serves account 7 stores -7 here. In nginx, the field is
       the timestamp disk_full_time. nginx only compares it with the current time, so -7 does no harm. */
    int64_t account;
    void *handler;
    struct { void *connection, *request; } *context; /* only in the log of an HTTP client */
    void *skipped[4];
} headgate_log;
/* ngx_pool_t */
typedef struct {
    void *last, *end, *next, *failed, *max, *current, *chain, *large, *cleanup;
    headgate_log *log;
} headgate_pool;
/* ngx_buf_t */
typedef struct {
    unsigned char *pos, *last;    /* the bounds of the data that has not been processed yet */
    int64_t file[2];              /* the same bounds as file offsets, if the data is in a file */
    unsigned char *start, *limit; /* the bounds of the buffer's memory */
} headgate_buffer;
/* ngx_cycle_t, which holds the worker's array of connections. It embeds an ngx_log_t, new_log. In a
   build whose ngx_log_t has the five extra words, all later fields are therefore 40 bytes further on.
   To read them, first add headgate_table_shape.cycle_shift (below) to the address of the cycle. */
typedef struct {
    void *conf, *pool;
    headgate_log *log, new_log[1];
    void *log_use_stderr, *files, *free_connections;
    uintptr_t free_connection_n;
    void *modules[3], *reusable_connections_queue[2];
    uintptr_t reusable_connections_n, skipped[38], connection_n, files_n;
    char *connections;
    struct headgate_event *read_events, *write_events;
} headgate_cycle;
/* ngx_event_t, with all fields */
typedef struct headgate_event {
    /* The object that the event belongs to. For the read and write events of a connection, that is
       the connection and not a request, so cast the pointer. */
    headgate_request *data;
    int flags, available;
    void (*handler)(struct headgate_event *);
    uintptr_t index;
    void *log;
    struct { uintptr_t key, skipped[4]; } timer;
    void *queue[2];
} headgate_event;
/* Bits in the flags of an event */
enum { HEADGATE_WRITE = 1, HEADGATE_TIMED_OUT = 0x400, HEADGATE_TIMER_SET = 0x800 };
enum { HEADGATE_READY = 0x20, HEADGATE_DELAYED = 0x1000, HEADGATE_POSTED = 0x8000 };
enum { HEADGATE_EVENT_ERROR = 0x200, HEADGATE_EOF = 0x100, HEADGATE_PENDING_EOF = 0x4000 };
/* ngx_proxy_protocol_t */
typedef struct { headgate_text src, dst; uint16_t src_port, dst_port; } headgate_proxy_header;

/* The first part of ngx_connection_t. The fields in the middle of that struct depend on nginx's build
   options, so the part after them is declared separately, as headgate_connection_tail. */
typedef struct {
    headgate_request *data;
    headgate_event *read, *write;
    int fd;
    struct { void *recv, *send, *recv_chain, *send_chain, *listening; } io;
    int64_t sent;
    headgate_log *log;
    headgate_pool *pool;
    int type;
    void *sockaddr;
    unsigned int socklen;
    headgate_text addr_text;
    headgate_proxy_header *proxy_protocol;
    /* In a build with QUIC, [0] is the QUIC stream and [1] is the TLS state.
       In other builds, [0] is the TLS state and [1] is the UDP state. */
    void **ssl[2];
} headgate_connection;
/* The second part of ngx_connection_t. layout.connection_tail(connection) returns its address. */
typedef struct {
    const char *local_sockaddr;
    unsigned int local_socklen;
    headgate_buffer *buffer;
    void *queue[2];
    uintptr_t number, start_time, requests;
    int flags;
} headgate_connection_tail;
enum { HEADGATE_SOCKET_ERROR = 0x1000 }; /* a bit in headgate_connection_tail.flags */
/* This struct is headgate's own. It holds the build-dependent numbers that are needed to walk the
   worker's array of connections. They are measured at startup. */
typedef struct {
    int connection_bytes; /* the size of ngx_connection_t */
    int tail_offset;    /* the offset of headgate_connection_tail in ngx_connection_t, in bytes */
    int reusable_flag;    /* the bit in headgate_connection_tail.flags for an idle client that nginx may close */
    int cycle_shift;      /* by how many bytes ngx_log_t is longer than headgate_log */
    int capacity;         /* how many connections the worker has file descriptors for */
} headgate_table_shape;
/* ngx_quic_stream_t */
typedef struct { void *node[5], *queue[2], *parent, *connection; } headgate_quic_stream;

/* ngx_peer_connection_t: a request's connection to a backend */
typedef struct {
    headgate_connection *connection;
    uintptr_t address[3]; /* [0] is sockaddr, [1] is socklen, and [2] points to the address as text */
    uintptr_t tries, start_time;
    void *get, *free, *notify, *data, *set_session, *save_session, *local;
    int type, rcvbuf;
    /* The remaining words depend on the nginx version:
         before 1.29.6   log, flags
         since 1.29.6    log, hint, sid, flags
         since 1.31.3    sndbuf, log, hint, sid, flags */
    void *rest[5];
} headgate_peer;
/* ngx_http_upstream_conf_t. response_buffering.lua verifies this declaration at each use. */
typedef struct {
    uintptr_t skipped[6];
    intptr_t buffer_size, rate, busy_size, file_size, write_size;
    intptr_t configured_busy_size, configured_file_size, configured_write_size;
    struct { intptr_t count, size; } buffers;
    uintptr_t ignore_headers, next_upstream, store_access, next_upstream_tries, buffering, request_buffering;
} headgate_upstream_settings;
/* ngx_http_upstream_state_t: the outcome of one try to reach a backend */
typedef struct { uintptr_t status, response_time, connect_time, header_time; } headgate_try;
/* Consecutive fields in the middle of ngx_http_upstream_t. upstream_handlers.lua finds their address. */
typedef struct {
    void *input_filter_context, *create_key, *create_request;
    intptr_t (*reinit_request)(headgate_request *), (*process_header)(headgate_request *);
    void *other_handlers[4];
    uintptr_t start_time;
    headgate_try *current_try;
} headgate_upstream_handlers;
/* ngx_http_request_t */
struct headgate_request {
    uint32_t signature;
    headgate_connection *connection;
    void *skipped[4], *read_event_handler, *write_event_handler, **cache;
    struct { void *handlers[2]; headgate_peer peer; } *upstream;
    /* An ngx_array_t of `count` headgate_try elements, each of `size` bytes. */
    struct { char *first; uintptr_t count, size; } *states;
    headgate_pool *pool;
    headgate_buffer *header_in;
};
/* The fields of ngx_http_cache_t after the build-dependent fields. layout.cache_entry() returns their address. */
typedef struct {
    uint32_t crc32;
    char key[16], main[16];
    uint64_t uniq;
    int64_t valid_sec, updating_sec, error_sec, last_modified, date;
    headgate_text etag, vary;
    char variant[16];
    size_t buffer_size, header_start;
} headgate_cache_entry;
/* ngx_http_file_cache_header_t, with all fields. Every cache file begins with this header. */
typedef struct {
    uintptr_t version;
    int64_t valid_sec, updating_sec, error_sec, last_modified, date;
    uint16_t skipped[5];
    char etag_len, etag[128], vary_len, vary[128], variant[16];
} headgate_cache_head;
/* ngx_http_cleanup_t, with all fields */
typedef struct { void *handler, *data, *next; } headgate_cleanup;

/* Variables and functions that the nginx binary exports */
extern headgate_cycle *ngx_cycle;
extern volatile uintptr_t ngx_current_msec;
extern struct { char *root; } ngx_event_timer_rbtree;
headgate_cleanup *ngx_http_cleanup_add(void *request, size_t size);
void ngx_event_accept(headgate_event *listening);
/* libc's inet_pton under a private name, which cannot conflict with another module's declaration */
int headgate_inet_pton(int family, const char *text, void *address) __asm__("inet_pton");
]]
