package nginxconf

import "strings"

// The built-in formats omit the query of the request and of the referer, because queries carry tokens and personal data. They include
// $headgate_reason, in which Lua says why a request has failed, such as "no-route".
func (c conf) writeAccessLog(w *writer) {
	if !c.hasAccessLog {
		w.lines("access_log off;", "")
		return
	}
	c.declareUserAndRefusalVariables(w)
	switch {
	case c.http.LogFormat != "":
		c.writeCustomLogFormat(w)
	case c.accessLogFormat == AccessLogJSON:
		writeJSONFormat(w)
	default:
		writeCombinedFormat(w)
	}
	c.writeAccessLogFile(w)
	w.lines("")
}

func (c conf) writeAccessLogSettings(w *writer) {
	if !c.hasAccessLog {
		return
	}
	w.lines("access_log = true,")
	if !strings.HasPrefix(c.accessLog.text, "/dev/") { // such as /dev/stdout, which has no disk to watch
		c.assignValue(w, "access_log_file", c.accessLog)
	}
	if c.http.LogFormat == "" && c.accessLogFormat == AccessLogJSON {
		w.lines("logs_route = true,")
	}
}

// declareUserAndRefusalVariables declares $headgate_user, the authenticated user, and $headgate_refusal, the reason why a policy has
// rejected the request. The built-in formats log only a verified user, because many clients send an API key as the basic user name.
// In a custom format, the variable stands for $remote_user, and keeps nginx's meaning unless a filter has verified the user.
func (c conf) declareUserAndRefusalVariables(w *writer) {
	// Outside a server block, a variable is declared with a map. nginx logs "-" for a missing value, but not for a map's empty result. So if
	// the log format needs the "-", the map entry `"" -;` supplies it.
	switch isCustom := c.http.LogFormat != ""; {
	case isCustom && c.http.LogEscape == "default":
		w.lines(`map $remote_user $headgate_user { default $remote_user; "" -; }`)
	case isCustom:
		w.lines(`map "" $headgate_user { default $remote_user; }`)
	case c.accessLogFormat == AccessLogJSON:
		w.lines(`map "" $headgate_user { default ""; }`)
	default:
		w.lines(`map "" $headgate_user { default -; }`)
	}
	// Lua can set only variables that nginx.conf reads, and a custom log format might not read these two. The map for $headgate_verdict exists
	// only to read them.
	w.lines(
		`map "" $headgate_refusal { default ""; }`,
		`# Lua can only set what nginx.conf reads somewhere.`,
		`map "$headgate_user$headgate_refusal" $headgate_verdict { default ""; }`,
	)
}

// Lua can keep a request out of the log by setting $headgate_log to 0.
func (c conf) writeAccessLogFile(w *writer) {
	w.directive("access_log", c.accessLog, literal("headgate buffer=64k flush=1s if=$headgate_log"))
}

// The maps remove the query from the request and the referer: "GET /a?token=x HTTP/1.1" is logged as "GET /a HTTP/1.1".
//
// nginx does not log "-" for a map's empty result, so the map entries `"" -;` supply it. A request line that is not valid HTTP has an empty
// $request_uri, and so is also logged as "-". That is intended, because such a line may be the rest of a request body.
//
// The patterns run for every request, so they must not backtrack.
func writeCombinedFormat(w *writer) {
	w.lines(
		`# HTTP/0.9 names no protocol.`,
		`map $server_protocol $headgate_logged_protocol { default " $server_protocol"; "" ""; }`,
		`map $request_uri $headgate_logged_request {`,
		`    default "$request_method $request_uri$headgate_logged_protocol";`,
		`    "" -;`,
		`    "~^(?<headgate_logged_path>[^?]*+)\?" "$request_method $headgate_logged_path$headgate_logged_protocol";`,
		`}`,
		`map $http_referer $headgate_logged_referer {`,
		`    default $http_referer;`,
		`    "" -;`,
		`    "~^(?<headgate_logged_page>[^?#]*)[?#]" $headgate_logged_page;`,
		`}`,
		`map $headgate_reason $headgate_logged_reason { default " reason=$headgate_reason"; "" ""; }`,
		`log_format headgate '$remote_addr - $headgate_user [$time_local] "$headgate_logged_request" '`,
		`    '$status $body_bytes_sent "$headgate_logged_referer" "$http_user_agent" $request_length $request_time '`,
		`    '[$headgate_upstream] [] $upstream_addr $upstream_response_length $upstream_response_time '`,
		`    '$upstream_status $headgate_request_id$headgate_logged_reason';`,
	)
}

// Upstream values are strings, because they are lists after a retry.
func writeJSONFormat(w *writer) {
	w.lines(
		`map $request_uri $headgate_logged_uri {`,
		`    default $request_uri;`,
		`    "~^(?<headgate_logged_path>[^?]*)\?" $headgate_logged_path;`,
		`}`,
		`map $http_referer $headgate_logged_referer {`,
		`    default $http_referer;`,
		`    "~^(?<headgate_logged_page>[^?#]*)[?#]" $headgate_logged_page;`,
		`}`,
		`map "" $headgate_logged_namespace { default ""; }`,
		`map "" $headgate_logged_route { default ""; }`,
		`# HTTP/0.9 has no status: nginx writes 009, which is no number in JSON.`,
		`map $status $headgate_logged_status { default $status; "~^0" 0; }`,
		`log_format headgate escape=json '{"time":"$time_iso8601","requestID":"$headgate_request_id","remoteAddress":"$remote_addr",'`,
		`    '"remoteUser":"$headgate_user","refusal":"$headgate_refusal","reason":"$headgate_reason",'`,
		`    '"scheme":"$scheme","protocol":"$server_protocol","tls":"$ssl_protocol","method":"$request_method",'`,
		`    '"host":"$host","path":"$headgate_logged_uri","status":$headgate_logged_status,"requestBytes":$request_length,`+
			`"sentBytes":$bytes_sent,'`,
		`    '"bodyBytes":$body_bytes_sent,"seconds":$request_time,"referer":"$headgate_logged_referer","userAgent":"$http_user_agent",'`,
		`    '"namespace":"$headgate_logged_namespace","route":"$headgate_logged_route",'`,
		`    '"upstream":"$headgate_upstream","upstreamAddress":"$upstream_addr","upstreamStatus":"$upstream_status",'`,
		`    '"upstreamSeconds":"$upstream_response_time","upstreamBytes":"$upstream_response_length"}';`,
	)
}
