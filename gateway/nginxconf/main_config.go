package nginxconf

import (
	"cmp"
	"time"
)

func (c conf) renderFile(generation name) []byte {
	w := &writer{}
	w.lines("# Written by headgate. A change here is lost with the next reload.")
	c.writeMainContext(w)
	c.writeIncludes(w, MainContext)
	w.block("events", func() {
		// multi_accept must stay off. With it, nginx does not rotate its workers, and one worker takes nearly all connections.
		w.directive("worker_connections", number(c.workerConnections()))
	})
	w.block("http", func() {
		c.writeLuaSetup(w, generation)
		c.writeHTTPDefaults(w)
		c.writeTLSSettings(w)
		c.declareVariables(w)
		c.writeCacheZones(w)
		writeRequestHeaders(w, c.backendHeaders())
		w.lines("")
		c.writePools(w)
		c.writeFirewallRules(w)
		c.writeIncludes(w, HTTPContext)
		if !c.private {
			c.writeServers(w)
			c.writeTLSServers(w)
		}
		c.writeControlServer(w)
		c.writeUnavailableServers(w)
		c.writeExplainServers(w)
		c.writeRetryTestServer(w)
		c.writeCallsServer(w)
	})
	return w.bytes()
}

// A worker must reach its connection limit before it runs out of file descriptors. Only at the connection limit does nginx close idle
// connections, and only there does the overload protection start.
func (c conf) workerConnections() int {
	const alwaysOpen = 32          // descriptors for the logs, the control socket and the like
	if c.openFiles <= alwaysOpen { // this includes 0, which means that nginx inherits its limit, so the limit is unknown
		return c.settings.WorkerConnections
	}
	descriptorsForConnections := (c.openFiles - alwaysOpen) * 15 / 16 // A sixteenth is left for temporary files.
	return min(c.settings.WorkerConnections, descriptorsForConnections)
}

func (c conf) writeMainContext(w *writer) {
	for _, m := range c.modules {
		w.directive("load_module", m)
	}
	c.loadFirewall(w)
	switch {
	case c.user != "" && c.group != "":
		w.directive("user", c.user, c.group)
	case c.user != "":
		w.directive("user", c.user)
	}
	if c.daemon {
		w.lines("daemon on;")
	} else {
		w.lines("daemon off;")
	}
	if c.settings.WorkerProcesses == 0 {
		w.lines("worker_processes auto;")
	} else {
		w.directive("worker_processes", number(c.settings.WorkerProcesses))
	}
	if c.openFiles > 0 {
		w.directive("worker_rlimit_nofile", number(c.openFiles))
	}
	if c.hasPIDFile {
		w.directive("pid", c.pidFile)
	}
	if c.logsToStderr {
		w.lines("error_log stderr notice;")
	} else {
		w.directive("error_log", c.errorLog, literal("notice"))
	}
	w.lines("pcre_jit on;")
	// This thread pool hashes passwords. It is declared only if a route may need it. As soon as a worker has a second thread, libc and the
	// kernel take locks for every request.
	if !c.noThreads && c.mayHashPasswords() {
		w.lines("thread_pool headgate_passwords threads=1;")
	}
}

func tempFolderLiterals() []literal {
	return []literal{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"}
}

// TempFolders returns the subfolders that nginx creates in Layout.TempDir.
func TempFolders() []string {
	var names []string
	for _, kind := range tempFolderLiterals() {
		names = append(names, string(kind))
	}
	return names
}

// These settings follow the defaults of ingress-nginx.
func (c conf) writeHTTPDefaults(w *writer) {
	if c.hasErrorQueue {
		w.directive("error_log", c.errorQueue, literal("notice"))
	}
	for _, kind := range tempFolderLiterals() {
		w.directive(kind+"_temp_path", path{c.tempDir.text + "/" + string(kind)})
	}
	w.directive("client_body_timeout", join{seconds(c.bodyTimeout()), literal("s")})
	w.lines(
		onOff("server_tokens", c.http.ServerTokens),
		"sendfile on;",
		"request_pool_size 16k;",                 // With the default size, a proxied request needs several allocations.
		"limit_rate_after $headgate_rate_after;", // evaluated only for responses with a bandwidth limit
		"tcp_nopush on;",
		"tcp_nodelay on;",
		"reset_timedout_connection on;",
	)
	c.writeClientSettings(w)
	c.writeGlobalCompression(w)
	hideConnectionHeaders(w, "fastcgi") // In a server block, these lines would override those of an include file of this block.
	w.lines(
		"variables_hash_bucket_size 256;",
		"variables_hash_max_size 2048;",
		"map_hash_bucket_size 64;",
		"proxy_headers_hash_max_size 1024;",
		"proxy_headers_hash_bucket_size 128;",
		"",
		"proxy_http_version 1.1;",
		"proxy_connect_timeout 5s;",
		"proxy_send_timeout 60s;",
		"proxy_read_timeout 60s;",
		"proxy_buffer_size 32k;",
		"proxy_buffers 4 32k;",
		"proxy_max_temp_file_size 0;", // otherwise any backend could fill the disk by sending X-Accel-Buffering: yes
		"proxy_redirect off;",
		"proxy_intercept_errors off;",
		"# A peer must not send a request on into another location, past the router.",
		"proxy_ignore_headers X-Accel-Redirect;",
		"proxy_next_upstream_timeout 0;",
		"# The balancer limits the tries, route by route.",
		"proxy_next_upstream_tries 0;",
		"",
	)
	c.writeAccessLog(w)
}

func (c conf) bodyTimeout() time.Duration {
	return cmp.Or(c.settings.ClientBodyTimeout, time.Minute)
}
