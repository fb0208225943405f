package nginxconf

// nginx evaluates a map only when its variable is read.
//
// `map "" $name { default ...; }` declares a variable that Lua sets. We avoid the set directive, which would run again in subrequests and
// reset the value. Lua can only set a variable that nginx.conf reads somewhere. The maps for $headgate_failure and $headgate_declared are
// dummies that exist only to read such variables.
func (c conf) declareVariables(w *writer) {
	w.lines(
		`# Set by the router for the balancer and the log. The last map only has nginx give an index to what Lua sets or reads.`,
		`map "" $hg_pool { default 00_http; }`,      // the name of the nginx upstream block; 00_http is the first of the numbered blocks
		`map "" $headgate_upstream { default ""; }`, // the ID of the Service port
		`map "" $headgate_policy { default ""; }`,   // the timeouts and retry limits
		`map "" $headgate_repeats_writes { default ""; }`,
		`map "" $headgate_login_protocol { default ""; }`,
		`map "" $headgate_cookie { default ""; }`, // the sticky cookie
		`map "" $headgate_cookie_path { default ""; }`,
		`map "" $headgate_peer { default ""; }`,      // the load balancer's record of the attempts so far
		`map "" $headgate_peer_host { default ""; }`, // the backend's Host header
		`map "" $headgate_rate_after { default 0; }`, // the bytes that are sent before a bandwidth limit applies
		`map "" $headgate_log { default 1; }`,
		`# Why a request has failed, and at which endpoint.`,
		`map "" $headgate_reason { default ""; }`,
		`map "" $headgate_failed_at { default ""; }`,
		`map "$headgate_reason$headgate_failed_at" $headgate_failure { default ""; }`,
		`# The router sets these where it knows better.`,
	)
	c.declareHostVariable(w)
	// These maps compute request headers:
	//   - $hg_id is the generated request ID.
	//   - $headgate_upgrade forwards Upgrade only over HTTP/1.1, and never for h2c or TLS, which would let a client bypass routing.
	//   - $hg_loop is the next CDN-Loop header, and is empty once the request has passed through headgate five times.
	w.lines(
		`map "" $hg_id { default $request_id; }`,
		`map "$hg_pool$headgate_upstream$headgate_policy$hg_id$headgate_cookie`+
			`$host$uri$request_uri$request_method$request_length$binary_remote_addr"`,
		`    $headgate_declared { default `+
			`"$headgate_cookie_path$headgate_peer$headgate_peer_host$headgate_log$headgate_server_addr$content_length`+
			`$headgate_secure$headgate_login_protocol`+
			`$http2$sent_http_content_length$upstream_response_length$upstream_http_content_length"; }`,
		``,
		`# These offers carry HTTP itself: behind such a tunnel, a client would choose paths and hosts of the`,
		`# peer that no router has seen.`,
		`map $http_upgrade $headgate_upgrade { default $headgate_upgrade_of_1; "" ""; "~*(?:^|[\s,])(?:h2c?|HTTP|TLS)(?:[\s,/;]|$)" ""; }`,
		`# HTTP/2 has no Upgrade (RFC 9113 section 8.2.2): after a 101, nginx 1.22 takes the stream for a`,
		`# connection of its own, and it hangs.`,
		`map $server_protocol $headgate_upgrade_of_1 { default ""; HTTP/1.1 $http_upgrade; }`,
		`map $headgate_upgrade $headgate_connection { default upgrade; "" ""; }`,
		`# Only a client that has asked for an upgrade gets the peer's Upgrade header, with the statuses that need it.`,
		`map $status:$headgate_upgrade $headgate_pod_upgrade { default ""; "~^(?:101|426):." $upstream_http_upgrade; }`,
		`# Each headgate that sends a request out of the cluster adds its name (RFC 8586); what came through five ends.`,
		`map $http_cdn_loop $hg_loop {`,
		`    default "$http_cdn_loop, headgate";`,
		`    "" headgate;`,
		`    "~*^(?>.*?(?:^|[,\s])headgate(?=[,;\s]|$)){5}" "";`,
		`}`,
		`map $http_x_request_id $headgate_request_id { default $http_x_request_id; "" $hg_id; }`,
		`map $server_addr $headgate_server_addr { default $server_addr; "~:" "[$server_addr]"; }`,
		`# Set for headgate explain only.`,
		`map "" $headgate_explain { default ""; }`, // the routing decisions, as JSON
		`map "" $headgate_target { default ""; }`,  // the request target that the backend would get
	)
	c.declareHSTSValue(w)
	c.declareFormatVariables(w)
	c.writeRealIP(w)
	if !c.trustsProxies() {
		w.lines("")
		return
	}
	c.declareTrustVariables(w)
	// $headgate_scheme and $headgate_best_host follow X-Forwarded-Proto and X-Forwarded-Host, but only if the sender is trusted.
	w.lines(
		`map $http_x_forwarded_proto $headgate_forwarded_scheme { default $http_x_forwarded_proto; "" `+c.clientSchemeVariable()+`; }`,
		`map $http_x_forwarded_host $headgate_forwarded_host {`,
		`    default $headgate_host;`,
		`    "~^\s*(?<headgate_first_host>[^,\s]+)" $headgate_first_host;`,
		`}`,
		`map $headgate_trusted $headgate_scheme { default `+c.clientSchemeVariable()+`; 1 $headgate_forwarded_scheme; }`,
		`map $headgate_scheme $headgate_https { default ""; https on; }`,
		`map $headgate_trusted $headgate_best_host { default $headgate_host; 1 $headgate_forwarded_host; }`,
	)
	c.declareForwardedPort(w)
	w.lines("")
}
