package nginxconf

import (
	"slices"
	"strings"

	"headgate/gateway/model"
)

func (c conf) writeGlobalRuleSettings(w *writer) {
	if c.settings.Rules.HasRequestRules() {
		w.lines("request_rules = true,")
	}
	// With these settings, nginx accepts header names such as X_User, which backends may read as X-User. Lua must then remove such lookalikes
	// of the client IP header, and of the headers that the administrator sets.
	if c.http.AllowUnderscoresInHeaders || c.http.AllowInvalidHeaders {
		w.lines("odd_headers = true,")
		configured := []name{name(c.http.ClientIPHeader)}
		for _, h := range c.http.RequestHeaders {
			configured = append(configured, name(h.Name))
		}
		assignNames(w, "configured_headers", configured)
	}
	// Lua sets the variables that describe the matched route, such as $headgate_route_name, only if the log format or a header reads them.
	if c.formatsUseVariable(model.RouteVariablePrefix) {
		w.lines("route_variables = true,")
	}
	if size := c.http.LargeHeaderBufferBytes; size != model.DefaultHTTP().LargeHeaderBufferBytes {
		c.assignValue(w, "max_header_bytes", number(size))
	}
}

func (c conf) writeHeaderFilter(w *writer, locationCalls literal) {
	var calls literal
	if c.settings.StrictAnswers {
		calls += "headgate.check_answer() "
	}
	if c.settings.Rules.HasResponseRules() {
		calls += "headgate.set_headers() "
	}
	calls += locationCalls
	if c.compressesGlobally() {
		calls += obeyNoTransform
	}
	if calls != "" {
		w.lines("header_filter_by_lua_block { " + calls + "}")
	}
}

func (c conf) formatsUseVariable(prefix string) bool {
	uses := func(h model.FormatHeader) bool { return h.Value.Uses(prefix) }
	if c.hasAccessLog && c.http.LogFormat.Uses(prefix) {
		return true
	}
	if slices.ContainsFunc(c.http.RequestHeaders, uses) {
		return true
	}
	return c.settings.Rules != nil && slices.ContainsFunc(c.settings.Rules.ResponseHeaders, uses)
}

func (c conf) declareFormatVariables(w *writer) {
	if c.formatsUseVariable(model.RouteVariablePrefix) {
		// Lua can set a variable only if nginx.conf reads it, so a final dummy map reads them all.
		var allVariables literal
		for _, part := range []literal{"namespace", "name", "service", "port", "path"} {
			w.lines(`map "" $` + model.RouteVariablePrefix + part + ` { default ""; }`)
			allVariables += "$" + model.RouteVariablePrefix + part
		}
		w.lines(`map "` + allVariables + `" $headgate_route { default ""; }`)
	}
	declareIfUsed := func(directive, variable, body literal) {
		// Formats spell each variable as "${name}". So the closing brace turns the prefix search into an exact match.
		if c.formatsUseVariable(string(variable) + "}") {
			w.lines(directive + " $" + variable + " { " + body + " }")
		}
	}
	declareIfUsed(`map ""`, "headgate_empty", `default "";`)
	declareIfUsed("geo", "headgate_dollar", `default "$";`) // a literal dollar sign; unlike map, geo does not take "$" for a variable
	const traceparent = "map $http_traceparent"
	declareIfUsed(traceparent, "headgate_sent_trace", `"~^\w\w-(?<headgate_trace_digits>\w{32})-" $headgate_trace_digits;`)
	declareIfUsed(traceparent, "headgate_sent_span", `"~^\w\w-\w{32}-(?<headgate_span_digits>\w{16})-" $headgate_span_digits;`)
	// The following variables take their values from a trusted proxy, and are declared elsewhere if that feature is on. If it is off, declare
	// them here with the values of the direct connection, so that any format works.
	if !c.trustsProxies() {
		declareIfUsed(`map ""`, "headgate_best_host", "default $headgate_host;")
		declareIfUsed(`map ""`, "headgate_scheme", "default $scheme;")
		declareIfUsed(`map ""`, "headgate_port", "default $server_port;")
	}
	if !c.appendsForwardedFor() {
		declareIfUsed(`map ""`, "headgate_forwarded_for", "default $remote_addr;")
	}
}

// writeCustomLogFormat writes the log format in pieces, because nginx limits a token to 4 KiB. It never splits a variable.
func (c conf) writeCustomLogFormat(w *writer) {
	const maxPieceBytes = 1000
	values := []value{join{literal("escape="), name(c.http.LogEscape)}}
	// $headgate_user defaults to $remote_user, but Lua can set it to the user that a filter has authenticated.
	format := strings.ReplaceAll(string(c.http.LogFormat), "${remote_user}", "${headgate_user}")
	for rest := format; rest != ""; {
		end := min(len(rest), maxPieceBytes)
		// Unless this is the last piece, cut it before its last variable, which may be incomplete.
		lastVariable := strings.LastIndexByte(rest[:end], '$')
		if end < len(rest) && lastVariable > 0 {
			end = lastVariable
		}
		values = append(values, quoted(rest[:end]))
		rest = rest[end:]
	}
	w.directive("log_format headgate", values...)
}

func (c conf) withGlobalHeaders(headers []header) []header {
	replaceOrAppend := func(n name, v value) {
		if at := slices.IndexFunc(headers, func(h header) bool { return strings.EqualFold(string(h.name), string(n)) }); at >= 0 {
			headers[at].value = v
		} else {
			headers = append(headers, header{n, v})
		}
	}
	if c.appendsForwardedFor() {
		replaceOrAppend("X-Forwarded-For", literal("$headgate_forwarded_for"))
	}
	if c.http.NoRequestID { // do not generate an ID, but forward the client's
		replaceOrAppend("X-Request-ID", literal("$http_x_request_id"))
	}
	for _, h := range c.http.RequestHeaders {
		replaceOrAppend(name(h.Name), quoted(h.Value))
	}
	return headers
}
