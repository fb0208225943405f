package nginxconf

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"headgate/gateway/model"
)

// brotliModule is the path of the Brotli module, or "" if it is not installed.
func (c *conf) setHTTPSettings(s *model.HTTPSettings, brotliModule string) error {
	c.http = cmp.Or(s, model.DefaultHTTP())
	h := c.http
	_, err := model.ParseCiphers(h.TLS.Ciphers)
	errs := []error{err, model.CheckCurves(h.TLS.Curves)}
	words := append([]string{h.ClientIPHeader, h.LogEscape}, h.TLS.Protocols...)
	for _, header := range h.RequestHeaders {
		words = append(words, header.Name)
	}
	for _, n := range words {
		_, err := parseName(n)
		errs = append(errs, err)
	}
	for _, t := range slices.Concat(h.Gzip.Types, h.Brotli.Types) {
		errs = append(errs, model.CheckMediaType(t))
	}
	if h.Brotli.Level > 0 && brotliModule != "" {
		module, err := parsePath(brotliModule)
		errs = append(errs, err)
		c.usesBrotli = true
		if !slices.Contains(c.modules, module) {
			c.modules = append(c.modules, module)
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("HTTP settings: %w", err)
	}
	return nil
}

func formatSize(n int64) value {
	const kib, mib = 1024, 1024 * 1024
	switch {
	case n > 0 && n%mib == 0:
		return join{number(n / mib), literal("m")}
	case n > 0 && n%kib == 0:
		return join{number(n / kib), literal("k")}
	}
	return number(n)
}

func formatDuration(d time.Duration) value {
	switch {
	case d >= time.Hour && d%time.Hour == 0:
		return join{number(d / time.Hour), literal("h")}
	case d > time.Minute && d%time.Minute == 0:
		return join{number(d / time.Minute), literal("m")}
	}
	const almostOneSecond = time.Second - time.Nanosecond
	return join{seconds(d + almostOneSecond), literal("s")}
}

func asNames(checked []string) []value {
	values := make([]value, len(checked))
	for i, text := range checked {
		values[i] = name(text)
	}
	return values
}

func (c conf) writeClientSettings(w *writer) {
	h := c.http
	w.directive("keepalive_timeout", formatDuration(h.KeepAliveTimeout))
	w.directive("keepalive_requests", number(h.KeepAliveRequests))
	w.directive("client_header_buffer_size", formatSize(h.HeaderBufferBytes))
	w.directive("client_header_timeout", formatDuration(h.HeaderTimeout))
	w.directive("large_client_header_buffers", number(h.LargeHeaderBuffers), formatSize(h.LargeHeaderBufferBytes))
	w.lines("client_body_buffer_size 8k;")
	w.directive("http2_max_concurrent_streams", number(h.MaxConcurrentStreams))
	if !c.includesSetChunkSize { // one of the administrator's include files may have this directive, and nginx rejects a duplicate
		w.lines("http2_chunk_size 16k;") // the largest frame that every client accepts; nginx's default is 8k
	}
	if c.hasHTTP3() && !c.includesSetStreamBuffer { // as above, an include file may have the directive
		// This is the flow control window of a stream. nginx uses it for both uploads and downloads.
		w.directive("http3_stream_buffer_size", formatSize(uploadWindowKiB*1024))
	}
	if h.AllowUnderscoresInHeaders {
		w.lines("underscores_in_headers on;")
	}
	if h.AllowInvalidHeaders {
		w.lines("ignore_invalid_headers off;")
	}
	if h.PassBackendServerHeader {
		w.lines("proxy_pass_header Server;", "grpc_pass_header Server;")
	}
}

func (c conf) writeGlobalCompression(w *writer) {
	enableModule := func(module literal, s model.Compression) {
		w.lines(module + " on;")
		w.directive(module+"_comp_level", number(s.Level))
		w.directive(module+"_min_length", number(s.MinBytes))
		// nginx always compresses text/html, and warns if a type is listed twice.
		types := slices.Compact(slices.Sorted(slices.Values(s.Types)))
		types = slices.DeleteFunc(types, func(t string) bool { return strings.EqualFold(t, "text/html") })
		if len(types) > 0 {
			w.directive(module+"_types", asNames(types)...)
		}
	}
	if c.usesBrotli {
		enableModule("brotli", c.http.Brotli)
	}
	if c.http.Gzip.Level > 0 {
		enableModule("gzip", c.http.Gzip)
		w.lines("gzip_proxied any;")
	}
	if c.compressesGlobally() {
		w.lines("gzip_vary on;")
	}
}

func (c conf) compressesGlobally() bool { return c.usesBrotli || c.http.Gzip.Level > 0 }

// obeyNoTransform comes last in a header filter, because a route's filters may set Cache-Control.
const obeyNoTransform = literal("headgate.obey_no_transform() ")

// tls13Ciphers are OpenSSL's default ciphers for TLS 1.3, reordered to put AES-128 first, as in our TLS 1.2 list. OpenSSL prefers AES-256,
// which takes more CPU time. This order is used only if no cipher list is configured, because an administrator who has chosen ciphers may
// rely on OpenSSL's order. An ssl_conf_command in an included file comes later in nginx.conf, and overrides this order.
const tls13Ciphers = "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256"

// hasCipherList reports whether a cipher list is configured, either globally or for a single virtual host. A single host's list counts
// because the order of the TLS 1.3 ciphers can only be set once for all hosts.
func (c conf) hasCipherList() bool {
	hasGlobalCiphers := c.http.TLS.Ciphers != model.DefaultHTTP().TLS.Ciphers
	hasOwnCiphers := func(s tlsServer) bool { return s.Ciphers.List != "" }
	return hasGlobalCiphers || slices.ContainsFunc(c.hostTLS.servers, hasOwnCiphers)
}

func (c conf) writeTLSSettings(w *writer) {
	t := c.http.TLS
	w.directive("ssl_protocols", asNames(t.Protocols)...)
	w.lines("ssl_prefer_server_ciphers on;")
	w.directive("ssl_ciphers", name(t.Ciphers))
	if !c.hasCipherList() {
		w.lines("ssl_conf_command Ciphersuites " + tls13Ciphers + ";")
	}
	w.directive("ssl_ecdh_curve", name(t.Curves))
	if t.SessionCacheBytes > 0 {
		w.directive("ssl_session_cache", join{
			literal("shared:headgate_tls"), c.hostTLS.sessionCacheSuffix, literal(":"), formatSize(t.SessionCacheBytes),
		})
	}
	w.directive("ssl_session_timeout", formatDuration(t.SessionTimeout))
	w.lines(onOff("ssl_session_tickets", c.issuesTickets()))
	w.directive("ssl_buffer_size", formatSize(t.BufferBytes))
	w.lines("")
}

// noKeepalive turns keepalive off in an upstream block; nginx 1.29.7 and later have it on by default. The obvious "keepalive 0" is rejected
// by older versions, so this directive limits each connection to one request instead.
const noKeepalive = literal("keepalive_requests 1;")

func (c conf) writeKeepalive(w *writer, idleTimeout time.Duration) {
	if p := c.http.Pool; p.Connections > 0 {
		w.directive("keepalive", number(p.Connections))
		w.directive("keepalive_time", formatDuration(p.MaxLifetime))
		w.directive("keepalive_timeout", formatDuration(idleTimeout))
		w.directive("keepalive_requests", number(p.Requests))
	} else {
		w.lines(noKeepalive)
	}
}
