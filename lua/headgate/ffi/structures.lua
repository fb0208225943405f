--- C declarations, for ffi.cdef, of nginx's private structures. Most declare only the leading fields, and arrays such as `rest` and
-- `before` skip fields that we do not need. They match nginx 1.20 to 1.31, with or without OpenResty's patches.
-- layout.lua verifies them against the running nginx. Use a structure only if the matching flag in layout.fits is true.
-- The comment above each structure names the nginx type that it mirrors. Only the offsets matter, so a field that headgate never reads
-- may have another name or type than in nginx. A "word" is the size of a pointer.
return [[
typedef struct headgate_request headgate_request;
typedef struct { size_t len; const char *data; } headgate_text;

/* ngx_log_t, with all fields that exist before nginx 1.29.7. Since then, --with-compat adds five words at its end. */
typedef struct {
    uintptr_t level, file, connection;
    /* nginx's disk_full_time, which it only compares with the current time. A negative value is
       therefore harmless, so connection_table.lua stores the negated number of the request's Service here.
       That tells which Service a connection is counted against. */
    int64_t account;
    void *handler;
    struct { void *connection, *request; } *context; /* only in the log of an HTTP client */
    void *rest[4];
} headgate_log;
/* ngx_pool_t */
typedef struct {
    void *last, *end, *next, *failed, *max, *current, *chain, *large, *cleanup;
    headgate_log *log;
} headgate_pool;
/* ngx_buf_t */
typedef struct { unsigned char *pos, *last; int64_t file[2]; unsigned char *start, *limit; }
    headgate_buffer;
/* ngx_cycle_t. A longer ngx_log_t moves all fields behind new_log. To read those, add cycle_shift
   of headgate_table_shape to the address of the cycle. */
typedef struct {
    void *conf, *pool;
    headgate_log *log, new_log[1];
    void *log_use_stderr, *files, *free_connections;
    uintptr_t free_connection_n;
    void *modules[3], *reusable_connections_queue[2];
    uintptr_t reusable_connections_n, before_connection_n[38], connection_n, files_n;
    char *connections;
    struct headgate_event *read_events, *write_events;
} headgate_cycle;
/* ngx_event_t, with all fields */
typedef struct headgate_event {
    headgate_request *data; /* in the read and write events of a connection, this points to the connection */
    int flags, available;
    void (*handler)(struct headgate_event *);
    uintptr_t index;
    void *log;
    struct { uintptr_t key, rest[4]; } timer;
    void *queue[2];
} headgate_event;
/* Bits in the flags of an event */
enum { HEADGATE_WRITE = 1, HEADGATE_TIMED_OUT = 0x400, HEADGATE_TIMER_SET = 0x800 };
enum { HEADGATE_READY = 0x20, HEADGATE_DELAYED = 0x1000, HEADGATE_POSTED = 0x8000 };
enum { HEADGATE_EVENT_ERROR = 0x200, HEADGATE_EOF = 0x100, HEADGATE_PENDING_EOF = 0x4000 };
/* ngx_proxy_protocol_t */
typedef struct { headgate_text src, dst; uint16_t src_port, dst_port; } headgate_proxy_header;

/* ngx_connection_t up to the fields that depend on the build */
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
    void **ssl[2]; /* quic and ssl where nginx has QUIC, otherwise ssl and udp */
} headgate_connection;
/* The fields of ngx_connection_t after the build-dependent fields. layout.socket() returns their address. */
typedef struct {
    const char *local_sockaddr;
    unsigned int local_socklen;
    headgate_buffer *buffer;
    void *queue[2];
    uintptr_t number, start_time, requests;
    int flags;
} headgate_socket;
enum { HEADGATE_SOCKET_ERROR = 0x1000 };
/* Sizes and offsets of the connection table. They depend on the nginx build, so layout.lua measures them. */
typedef struct {
    int connection_bytes, socket_offset, reusable_flag, cycle_shift;
    int capacity; /* how many connections the worker has file descriptors for */
} headgate_table_shape;
/* ngx_quic_stream_t */
typedef struct { void *node[5], *queue[2], *parent, *connection; } headgate_quic_stream;

/* ngx_peer_connection_t */
typedef struct {
    headgate_connection *connection;
    uintptr_t address[3], tries, start_time; /* address covers nginx's sockaddr, socklen and name */
    void *get, *free, *notify, *data, *set_session, *save_session, *local;
    int type, rcvbuf;
    /* These words hold, in order: sndbuf (since nginx 1.31.3), log, hint and sid (both since 1.29.6), and the flags. */
    void *rest[5];
} headgate_peer;
/* ngx_http_upstream_conf_t. response_buffering.lua verifies this declaration at each use. */
typedef struct {
    uintptr_t before[6];
    intptr_t buffer_size, rate, busy_size, file_size, write_size;
    intptr_t configured_busy_size, configured_file_size, configured_write_size;
    struct { intptr_t count, size; } buffers;
} headgate_upstream_settings;
/* ngx_http_upstream_state_t */
typedef struct { uintptr_t status, response_time, connect_time, header_time; } headgate_try;
/* ngx_http_request_t */
struct headgate_request {
    uint32_t signature;
    headgate_connection *connection;
    void *before_handlers[4], *read_event_handler, *write_event_handler, **cache;
    struct { void *handlers[2]; headgate_peer peer; } *upstream;
    struct { char *first; uintptr_t count, size; } *states; /* one headgate_try for each attempt to reach a backend */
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
    uint16_t before_etag[5];
    char etag_len, etag[128], vary_len, vary[128], variant[16];
} headgate_cache_head;
/* ngx_http_cleanup_t, with all fields */
typedef struct { void *handler, *data, *next; } headgate_cleanup;

extern headgate_cycle *ngx_cycle;
extern struct { char *root; } ngx_event_timer_rbtree;
headgate_cleanup *ngx_http_cleanup_add(void *request, size_t size);
void ngx_event_accept(headgate_event *listening);
int headgate_inet_pton(int family, const char *text, void *address) __asm__("inet_pton");
]]
