--- The Prometheus metrics of the proxy, in output order. Each entry is { name, type, labels, help }.
-- exposition.lua renders this list. Go code parses this file (lua.Families) for the daemon and for the metrics reference.
return {
    { "headgate_proxy_requests_total", "counter",
        "host, namespace, kind, ingress, service, port, method, status",
        "Answered requests, by the route that they matched; the labels are empty if they matched "
        .. "none." },
    { "headgate_proxy_failures_total", "counter", "host, namespace, kind, ingress, service, port, reason",
        "Requests that were refused, failed or were cut off, by route and failure reason." },
    { "headgate_proxy_tls_failures_total", "counter", "reason",
        "TLS handshakes that the proxy has rejected, by failure reason." },
    { "headgate_proxy_request_duration_seconds", "histogram", "host, namespace, kind, ingress, service, port",
        "Time from the first byte of a request to the last byte of its answer, without tunnels "
        .. "(101)." },
    { "headgate_proxy_upstream_duration_seconds", "histogram", "host, namespace, kind, ingress, service, port",
        "Time from the connection to the last endpoint tried to the last byte of its answer, "
        .. "without tunnels (101)." },
    { "headgate_proxy_received_bytes_total", "counter", "host, namespace, kind, ingress, service, port",
        "Bytes received in requests, including headers." },
    { "headgate_proxy_sent_bytes_total", "counter", "host, namespace, kind, ingress, service, port",
        "Bytes sent in responses, including headers." },
    { "headgate_proxy_cluster_requests_total", "counter", "cluster",
        "Requests and retries that were sent to a cluster, for Services that several clusters may "
        .. "serve." },
    { "headgate_proxy_retries_total", "counter", "upstream",
        "Retries on another endpoint after an attempt failed." },
    { "headgate_proxy_retries_denied_total", "counter", "upstream",
        "Retries that were not made because the retry budget was used up." },
    { "headgate_proxy_ejections_total", "counter", "upstream",
        "Endpoints that were ejected because they failed several times in a row, or hung." },
    { "headgate_proxy_source_port_errors_total", "counter", "upstream",
        "Connections to endpoints that failed because this host had no free source port." },
    { "headgate_proxy_returns_total", "counter", "upstream",
        "Times that an ejected endpoint was put back into service." },
    { "headgate_proxy_refusals_total", "counter", "upstream, reason",
        "Requests that got 503 because of a limit of their Service port: too many in flight (limit), "
        .. "or no endpoint became free in time (queue)." },
    { "headgate_proxy_limited_total", "counter", "by, per, policy",
        "Requests that got 429 from a limit of a policy." },
    { "headgate_proxy_policy_refusals_total", "counter", "policy, check, reason",
        "Requests that the access control of a policy (clients, authenticate or allow) has refused. Browsers "
        .. "that are sent to a login count, too, with the reason no-credentials." },
    { "headgate_proxy_logins_total", "counter", "policy, result",
        "Logins that came back from an OpenID Connect provider: succeeded or failed." },
    { "headgate_proxy_missing_refresh_tokens_total", "counter", "policy",
        "Logins for which headgate expected a refresh token, and the provider issued none. Such "
        .. "sessions are checked only at page loads." },
    { "headgate_proxy_quota_evictions_total", "counter", "namespace",
        "Counters of quotas that were dropped for new ones, because the policies of the namespace "
        .. "count too many clients." },
    { "headgate_proxy_quota_errors_total", "counter", "",
        "Quota updates that were kept only in memory, because the quota file cannot be used." },
    { "headgate_proxy_store_overflows_total", "counter", "kind, namespace",
        "Entries, such as rate limit counters, that were evicted or refused because their "
        .. "namespace had used up its share of the store." },
    { "headgate_proxy_breaker_opened_total", "counter", "policy, upstream",
        "Times that the circuit breaker of a policy has opened." },
    { "headgate_proxy_breaker_refusals_total", "counter", "policy, upstream",
        "Requests that were not sent to the Service because its circuit breaker was open." },
    { "headgate_proxy_upstream_peers", "gauge", "upstream, state",
        "Endpoints of the Service ports that were used recently or have an ejected one: all, ejected, "
        .. "down by a health check." },
    { "headgate_proxy_upstream_requests", "gauge", "upstream",
        "Requests in flight to the endpoints of a Service port. Only some Service ports count them." },
    { "headgate_proxy_upstream_panic", "gauge", "upstream",
        "1 while too many endpoints are down or ejected, so that the proxy uses the unhealthy ones too." },
    { "headgate_proxy_cache_requests_total", "counter", "policy, result",
        "Requests of routes with a cache that passed access control, by the value of "
        .. "X-Cache-Status." },
    { "headgate_proxy_connections", "gauge", "state", "Connections of clients." },
    { "headgate_proxy_connections_accepted_total", "counter", "",
        "Connections that were accepted since nginx started, including those of the daemon." },
    { "headgate_proxy_connections_dropped_total", "counter", "",
        "Connections that were closed at once because a worker had no room for them "
        .. "(proxy.workerConnections)." },
    { "headgate_proxy_overload_refusals_total", "counter", "service",
        "Requests that got 503 because their Service held too many connections of a nearly full "
        .. "worker." },
    { "headgate_proxy_overload_closed_total", "counter", "",
        "Client connections that a nearly full worker closed because they had not sent a complete request." },
    { "headgate_proxy_websockets", "gauge", "",
        "Open WebSockets and other upgraded connections." },
    { "headgate_proxy_workers", "gauge", "",
        "Workers that count requests, including those that are shutting down." },
    { "headgate_proxy_revision", "gauge", "", "Revision of the state that the proxy has applied." },
    { "headgate_proxy_dict_capacity_bytes", "gauge", "dict", "Size of a shared dict." },
    { "headgate_proxy_dict_free_bytes", "gauge", "dict", "Bytes in the free pages of a shared dict." },
    { "headgate_proxy_log_lines_dropped_total", "counter", "log",
        "Lines of the error log or access log that were dropped because the journal or pipe did "
        .. "not accept them, or the disk was full." },
    { "headgate_proxy_metrics_dropped_total", "counter", "",
        "Metric updates that were lost because the shared dict for metrics is full." },
}
