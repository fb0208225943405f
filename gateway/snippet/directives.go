package snippet

import (
	"errors"
	"path"
	"slices"
	"strings"
	"sync"

	"headgate/gateway/model"
)

// This file lists all nginx directives that headgate knows in snippet annotations: the translated ones, the ignored ones, and the
// unsupported ones with their advice. The compatibility page of the manual is generated from these tables.

const maxListItems = 100

type translateFunc func(block, directive) error

type directiveKind struct {
	names            string // separated by spaces
	usage            string // the arguments, for error messages; a final "}" also marks a directive that needs a block
	minArgs, maxArgs int
	levels           level
	difference       string // how its behavior differs from ingress-nginx
	translate        translateFunc
}

func skipDirective(block, directive) error { return nil }

func requestKinds() []directiveKind {
	const inLocations = inConfigSnippet | inLocation
	return []directiveKind{
		{
			names: "if", usage: "(CONDITION) { … }", minArgs: 1, maxArgs: 5, levels: inServer | inLocations, translate: block.ifDirective,
			difference: "No tests of files. A ban on $request_uri also matches the decoded path.",
		},
		{
			names: "location", usage: "[MODIFIER] PATH { … }", minArgs: 1, maxArgs: 2,
			levels: inServer | inLocations, translate: block.translateLocation,
			difference: "Only within the paths of its Ingress, and also where these are regular expressions. " +
				"One that sets headers or admits clients passes requests to the pod.",
		},
		{
			names: "set", usage: "$name VALUE", minArgs: 2, maxArgs: 2, levels: inScript, translate: block.set,
			difference: "Annotations cannot read the variable. Those of ingress-nginx itself cannot be set.",
		},
		{names: "set_escape_uri", usage: "$name [VALUE]", minArgs: 1, maxArgs: 2, levels: inScript, translate: block.set},
		{names: "return", usage: "STATUS [TEXT]", minArgs: 1, maxArgs: 2, levels: inScript, translate: block.returnDirective},
		{
			names: "rewrite", usage: "REGEX TARGET [FLAG]", minArgs: 2, maxArgs: 3, levels: inScript, translate: block.rewrite,
			difference: "A new path that belongs to another namespace gets 404.",
		},
		{names: "break", usage: "alone", minArgs: 0, maxArgs: 0, levels: inScript, translate: block.breakDirective},
		{
			names: "proxy_pass", usage: "http://upstream_balancer", minArgs: 1, maxArgs: 1,
			levels: inLocations | inIf, translate: block.proxyPass,
			difference: "Only to upstream_balancer, the Service of the path.",
		},
		{
			names: "try_files", usage: "FILES =STATUS", minArgs: 2, maxArgs: maxListItems, levels: inScript, translate: block.tryFiles,
			difference: `Only in a location and with a status from 400, which it answers: the gateway has no files. ` +
				`For a single-page application write "` +
				singlePageAppAdvice + `".`,
		},
		{
			names: "proxy_set_header grpc_set_header", usage: "NAME VALUE", minArgs: 2, maxArgs: 2,
			levels: inBlocks, translate: block.proxySetHeader,
			difference: "Replaces Host and X-Forwarded-* instead of sending a second line. The gateway alone sets Connection and Upgrade.",
		},
		{
			names: "more_set_input_headers more_clear_input_headers", usage: `"NAME: VALUE"`, minArgs: 1, maxArgs: maxListItems,
			levels: anywhere, translate: block.moreHeaders,
		},
		{names: "auth_request_set", usage: "$name VALUE", minArgs: 2, maxArgs: 2, levels: inBlocks, translate: block.authRequestSet},
		{
			names: "allow deny", usage: "ADDRESS", minArgs: 1, maxArgs: 1, levels: anywhere | inLimitExcept, translate: block.allowOrDeny,
			difference: "Also valid within if.",
		},
		{
			names: "limit_except", usage: "METHODS { … }", minArgs: 1, maxArgs: maxListItems,
			levels: inLocations, translate: block.limitExcept,
		},
		{names: "internal", usage: "alone", minArgs: 0, maxArgs: 0, levels: inLocations, translate: block.internal},
		{
			names: "limit_req", usage: "zone=NAME [burst=N] [nodelay]", minArgs: 1, maxArgs: 3, levels: inBlocks, translate: block.limitReq,
			difference: "Each namespace has its own counters. A request that would wait over a minute is refused.",
		},
		{
			names: "limit_conn", usage: "ZONE NUMBER", minArgs: 2, maxArgs: 2, levels: inBlocks, translate: block.limitConn,
			difference: "Each namespace has its own counters.",
		},
		{
			names: "limit_req_status limit_conn_status", usage: "STATUS", minArgs: 1, maxArgs: 1,
			levels: inBlocks, translate: block.limitStatus,
		},
		// The following directives only define something. They are skipped here, and translated when a limit or a variable refers to them.
		{
			names: "limit_req_zone limit_conn_zone", usage: "KEY zone=NAME:SIZE [rate=RATE]", minArgs: 2, maxArgs: 3,
			levels: inBlocks, translate: skipDirective,
			difference: "Also valid in annotations. The size is ignored.",
		},
		{
			names: "map geo", usage: "VALUE $name { … }", minArgs: 1, maxArgs: 2, levels: inBlocks, translate: skipDirective,
			difference: "Also valid in annotations. No include, volatile, ranges or proxy.",
		},
	}
}

func responseKinds() []directiveKind {
	onOffKind := func(name, title string, set func(block, model.Toggle)) directiveKind {
		return directiveKind{
			names: name, usage: "on|off", minArgs: 1, maxArgs: 1, levels: anywhere, translate: routeWide(translateToggle(title, set)),
		}
	}
	return []directiveKind{
		{
			names: "add_header", usage: "NAME VALUE [always]", minArgs: 2, maxArgs: 3, levels: anywhere, translate: block.addHeader,
			difference: "Content-Type and Strict-Transport-Security are replaced, not sent twice.",
		},
		{
			names: "more_set_headers more_clear_headers", usage: `"NAME: VALUE"`, minArgs: 1, maxArgs: maxListItems,
			levels: anywhere, translate: block.moreHeaders,
		},
		{
			names: "proxy_hide_header grpc_hide_header fastcgi_hide_header", usage: "NAME", minArgs: 1, maxArgs: 1,
			levels: inBlocks, translate: block.hideHeader,
		},
		{names: "proxy_pass_header", usage: "NAME", minArgs: 1, maxArgs: 1, levels: inBlocks, translate: block.passHeader},
		{
			names: "expires", usage: "TIME", minArgs: 1, maxArgs: 2, levels: anywhere, translate: block.expires,
			difference: "No modified and no time of day.",
		},
		{names: "default_type", usage: "TYPE", minArgs: 1, maxArgs: 1, levels: anywhere, translate: block.defaultType},
		{names: "proxy_cookie_flags", usage: "COOKIE FLAGS", minArgs: 1, maxArgs: 4, levels: inBlocks, translate: block.cookieFlags},
		{
			names: "proxy_redirect", usage: "FROM TO", minArgs: 1, maxArgs: 2, levels: inBlocks, translate: routeWide(block.proxyRedirect),
			difference: "One prefix; no regular expression.",
		},
		{
			names: "error_page", usage: "STATUSES [=STATUS] TARGET", minArgs: 2, maxArgs: maxListItems,
			levels: anywhere, translate: block.errorPage,
			difference: "Statuses from 400. " +
				"A page of another Ingress must be in the same namespace, with a plain HTTP Service and no access control.",
		},
		{
			names: "sub_filter", usage: "TEXT REPLACEMENT", minArgs: 2, maxArgs: 2, levels: inBlocks, translate: block.subFilter,
			difference: "At most 16.",
		},
		{names: "sub_filter_types", usage: "TYPES", minArgs: 1, maxArgs: maxListItems, levels: inBlocks, translate: block.subFilterTypes},
		{
			names: "gzip_types gzip_proxied", usage: "WORDS", minArgs: 1, maxArgs: maxListItems,
			levels: inBlocks, translate: routeWide(block.gzipWords),
			difference: "About 60 common media types, or *.",
		},
		{names: "gzip_comp_level", usage: "NUMBER", minArgs: 1, maxArgs: 1, levels: inBlocks, translate: routeWide(block.gzipLevel)},
		{names: "gzip_min_length", usage: "SIZE", minArgs: 1, maxArgs: 1, levels: inBlocks, translate: routeWide(block.gzipMinLength)},
		{
			names: "access_log", usage: "off", minArgs: 1, maxArgs: maxListItems, levels: anywhere, translate: block.accessLog,
			difference: "Only off.",
		},
		onOffKind("gzip", "compression", func(b block, v model.Toggle) { b.Tuning.Gzip = v }),
		onOffKind("gzip_vary", "Vary with compression", func(b block, v model.Toggle) { b.Tuning.GzipVary = v }),
		// The fields for sub_filter_once and absolute_redirect have the opposite meaning of the directives, so "off" sets them.
		onOffKind("sub_filter_once", "replace only once", func(b block, v model.Toggle) { b.Tuning.ReplaceAll = v == model.ToggleOff }),
		onOffKind("sub_filter_last_modified", "keep Last-Modified",
			func(b block, v model.Toggle) { b.Tuning.KeepLastModified = v == model.ToggleOn }),
		onOffKind("proxy_intercept_errors", "error pages for the pod's errors",
			func(b block, v model.Toggle) { b.InterceptBackendErrors = v }),
		onOffKind("absolute_redirect", "absolute redirects",
			func(b block, v model.Toggle) { b.program.RelativeRedirects = v == model.ToggleOff }),
	}
}

func settingKinds() []directiveKind {
	return []directiveKind{
		{
			names: "client_body_timeout send_timeout", usage: "TIME", minArgs: 1, maxArgs: 1,
			levels: inBlocks, translate: routeWide(block.clientTimeout),
			difference: "At most a day.",
		},
		{
			names: "proxy_buffers", usage: "NUMBER SIZE", minArgs: 2, maxArgs: 2, levels: inBlocks, translate: routeWide(block.proxyBuffers),
			difference: "The size is that of proxy_buffer_size, if that is set. Otherwise it also limits the headers of a response.",
		},
		sameAsAnnotation("satisfy", "satisfy", "satisfy"),
		sameAsAnnotation("client_max_body_size", "proxy-body-size", "request body limit"),
		sameAsAnnotation("client_body_buffer_size", "client-body-buffer-size", "request body buffer"),
		sameAsAnnotation("proxy_connect_timeout grpc_connect_timeout", "proxy-connect-timeout", "connect time-out"),
		sameAsAnnotation("proxy_send_timeout grpc_send_timeout", "proxy-send-timeout", "send time-out"),
		sameAsAnnotation("proxy_read_timeout grpc_read_timeout", "proxy-read-timeout", "response time-out"),
		sameAsAnnotation("proxy_buffering", "proxy-buffering", "response buffering"),
		sameAsAnnotation("proxy_request_buffering", "proxy-request-buffering", "request buffering"),
		sameAsAnnotation("proxy_buffer_size grpc_buffer_size", "proxy-buffer-size", "response header buffer"),
		sameAsAnnotation("proxy_busy_buffers_size", "proxy-busy-buffers-size", "busy response buffers"),
		sameAsAnnotation("proxy_max_temp_file_size", "proxy-max-temp-file-size", "temporary file limit"),
		sameAsAnnotation("proxy_http_version", "proxy-http-version", "HTTP version for pods"),
		sameAsAnnotation("proxy_next_upstream grpc_next_upstream", "proxy-next-upstream", "retry conditions"),
		sameAsAnnotation("proxy_next_upstream_tries grpc_next_upstream_tries", "proxy-next-upstream-tries", "tries"),
		sameAsAnnotation("proxy_next_upstream_timeout grpc_next_upstream_timeout", "proxy-next-upstream-timeout", "retry time-out"),
		sameAsAnnotation("proxy_cookie_path", "proxy-cookie-path", "cookie path"),
		sameAsAnnotation("proxy_cookie_domain", "proxy-cookie-domain", "cookie domain"),
		sameAsAnnotation("proxy_ssl_name grpc_ssl_name", "proxy-ssl-name", "TLS name for pods"),
		sameAsAnnotation("proxy_ssl_server_name grpc_ssl_server_name", "proxy-ssl-server-name", "SNI for pods"),
		sameAsAnnotation("proxy_ssl_verify grpc_ssl_verify", "proxy-ssl-verify", "TLS verification for pods"),
		sameAsAnnotation("proxy_ssl_verify_depth", "proxy-ssl-verify-depth", "TLS verification depth for pods"),
		sameAsAnnotation("proxy_ssl_protocols", "proxy-ssl-protocols", "TLS protocols for pods"),
		sameAsAnnotation("proxy_ssl_ciphers", "proxy-ssl-ciphers", "TLS ciphers for pods"),
	}
}

func ineffectiveKind() directiveKind {
	return directiveKind{
		names: "server_tokens log_not_found etag http2_push http2_push_preload " +
			"port_in_redirect server_name_in_redirect chunked_transfer_encoding " +
			"sendfile tcp_nodelay tcp_nopush gzip_disable gzip_buffers gzip_http_version gzip_static proxy_cache_bypass proxy_no_cache " +
			"proxy_socket_keepalive grpc_socket_keepalive proxy_ssl_session_reuse proxy_headers_hash_max_size proxy_headers_hash_bucket_size " +
			"proxy_temp_file_write_size limit_req_log_level limit_conn_log_level",
		usage: "VALUE", minArgs: 1, maxArgs: maxListItems, levels: anywhere, translate: skipDirective,
		difference: "Accepted without a report.",
	}
}

func translatedKinds() []directiveKind {
	return slices.Concat(requestKinds(), responseKinds(), settingKinds())
}

var kindsByName = sync.OnceValue(func() map[string]directiveKind { //nolint:gochecknoglobals // never changed, and needed for every snippet
	byName := map[string]directiveKind{}
	for _, k := range append(translatedKinds(), ineffectiveKind()) {
		for name := range strings.FieldsSeq(k.names) {
			byName[name] = k
		}
	}
	return byName
})

type unsupportedDirective struct {
	names string // separated by spaces; may have wildcards, as in "lua_*"
	why   error
}

func unsupportedDirectives() []unsupportedDirective {
	const listenerAdvice = "it concerns the whole listener; ask the administrator, " +
		"who can set it in headgate.yaml or in the ConfigMap of ingress-nginx"
	return []unsupportedDirective{
		{"client_header_buffer_size large_client_header_buffers http2_max_*", harmlessError(listenerAdvice + " (large-client-header-buffers)")},
		{"client_header_timeout keepalive_* ssl_protocols ssl_session_* ssl_stapling* brotli* resolver*", harmlessError(listenerAdvice)},
		{
			"underscores_in_headers ignore_invalid_headers",
			errors.New(listenerAdvice + " (enable-underscores-in-headers, ignore-invalid-headers)"),
		},
		{"merge_slashes", errors.New("paths are always matched with merged slashes, and the pod gets them as they came; remove it")},
		{
			"set_real_ip_from real_ip_*",
			errors.New("only the administrator decides what a client's address is; ask for trustedProxies and useForwardedHeaders in headgate.yaml"),
		},
		{
			"*_by_lua* lua_* js_* perl*",
			errors.New("code is never run; write if, set and more_set_headers, or the annotation auth-url to decide about access"),
		},
		{"auth_basic*", errors.New("it names a file of the gateway; write the annotations auth-type and auth-secret")},
		{"auth_request", errors.New("a snippet cannot send requests; write the annotation auth-url")},
		{"ssl_verify_* ssl_client_certificate ssl_crl", errors.New("it needs a file of the gateway; write the annotation auth-tls-secret")},
		{"ssl_ciphers ssl_prefer_server_ciphers", harmlessError("it concerns the whole host; write the annotation ssl-ciphers")},
		{
			"proxy_ssl_certificate* proxy_ssl_trusted_certificate",
			errors.New("it names a file of the gateway; write the annotation proxy-ssl-secret"),
		},
		{"modsecurity*", errors.New("rules are not taken from here; write the annotations enable-modsecurity and modsecurity-snippet")},
		{"valid_referers", errors.New("it is not translated; write an if on $http_referer")},
		{
			"index fastcgi_buffer* fastcgi_busy_buffers_size fastcgi_*_timeout",
			harmlessError("the gateway serves no files, and buffers and time-outs are those of the proxy-* annotations; remove it"),
		},
		{"root alias autoindex types fastcgi_*", errors.New("the gateway serves no files; serve them from a pod, or write return with a text")},
		{"include", errors.New("files of the gateway are not read; write their directives into the snippet")},
		{"proxy_cache* proxy_ignore_headers", harmlessError("write the block cache of an EdgePolicy instead")},
		{"mirror*", harmlessError("a snippet cannot send requests; write the annotation mirror-target")},
		{"limit_rate*", harmlessError("it is not translated; write the annotations limit-rate and limit-rate-after")},
		{
			"error_log rewrite_log log_format",
			harmlessError("the administrator sets up the logs; run headgate explain to see how a request is routed"),
		},
		{"charset*", harmlessError("it is not translated; write more_set_headers with a Content-Type")},
		{"opentracing* opentelemetry*", harmlessError("the administrator sets up tracing; remove it")},
		{"server_name", errors.New("a snippet cannot add hosts; write the annotation server-alias")},
		{
			"server listen upstream",
			harmlessError(
				"a snippet cannot add servers; write listeners in headgate.yaml, and the annotation force-ssl-redirect for a redirect to https"),
		},
		{"load_module env thread_pool worker_*", harmlessError("it concerns the nginx process; see the proxy settings of headgate.yaml")},
	}
}

func explainUnsupported(d directive) error {
	switch d.Name + " " + strings.Join(d.Args, " ") {
	case "proxy_cache off", "autoindex off", "rewrite_log off", "opentracing off", "merge_slashes on", "proxy_pass_request_headers on",
		"proxy_pass_request_body on", "proxy_ignore_client_abort off", "grpc_intercept_errors off":
		return nil
	case "auth_basic off", "auth_request off", "modsecurity off":
		return harmlessError("a snippet cannot turn protection off; write an Ingress of its own for the open path")
	}
	for _, r := range unsupportedDirectives() {
		for pattern := range strings.FieldsSeq(r.names) {
			if matches, _ := path.Match(pattern, d.Name); matches {
				return r.why
			}
		}
	}
	return errors.New("it is not known and may be a protection; check its spelling, or replace it with an annotation")
}

// Support is a row of the compatibility page.
type Support struct {
	Name       string
	Support    string // "translated", "no effect" or "reported"
	Difference string // how it differs from ingress-nginx, or why it is unsupported
	Test       string
}

// Directives lists all known directives, sorted by name. The names of unsupported ("reported") directives may have wildcards.
func Directives() []Support {
	var all []Support
	add := func(names, support, difference, test string) {
		for name := range strings.FieldsSeq(names) {
			all = append(all, Support{Name: name, Support: support, Difference: difference, Test: test})
		}
	}
	for _, k := range translatedKinds() {
		add(k.names, "translated", k.difference, "TestSnippetCases")
	}
	add(ineffectiveKind().names, "no effect", ineffectiveKind().difference, "TestUntranslatedDirectives")
	for _, r := range unsupportedDirectives() {
		why := r.why.Error()
		add(r.names, "reported", strings.ToUpper(why[:1])+why[1:]+".", "TestUntranslatedDirectives")
	}
	slices.SortFunc(all, func(a, b Support) int { return strings.Compare(a.Name, b.Name) })
	return all
}
